"""A policy's answer counts only if its own writes are kept, and keeping them never locks the visitor out."""

import itertools
from contextlib import nullcontext, suppress

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group, User
from django.core.cache import cache
from django.db import DatabaseError, IntegrityError, connection, connections, transaction

from dref_django import Counter
from dref_django.live.access.policy_writes import PolicyWrites, may_write
from dref_django.live.policy import AsRendered, AsyncPolicy
from tests.live.access import handshakes
from tests.live.access.handshakes import UVICORN, socket
from tests.live.access.rendered_site import SiteVisitor, _site  # noqa: F401

install = handshakes.install
on_socket = [pytest.mark.asyncio, pytest.mark.django_db(transaction=True)]
REMEDY = "its own write to the database was rolled back"
serial = itertools.count()


class OneVote(AsRendered):
    def allows(self, user, ref_name, action):
        return Group.objects.get_or_create(name=ref_name)[1]


class InCoroutine(AsyncPolicy):
    async def allows(self, user, ref_name, action):
        return (await Group.objects.aget_or_create(name=ref_name))[1]


class Catches(AsRendered):
    def allows(self, user, ref_name, action):
        try:
            Group.objects.create(name=ref_name)
        except IntegrityError:
            return False
        return True


class RawSql(AsRendered):
    def allows(self, user, ref_name, action):
        insert = "WITH one AS (SELECT %s) INSERT INTO auth_group (name) SELECT * FROM one"
        if connection.vendor == "mysql":
            insert = "INSERT INTO auth_group (name) WITH one AS (SELECT %s AS name) SELECT * FROM one"
        with connection.cursor() as cursor, suppress(IntegrityError):
            cursor.execute(insert, [ref_name])
            return True
        return False


def renew_cookie(request, get_response):
    response = get_response(request)
    User.objects.exists()  # fails in a broken transaction
    response.set_cookie("seen", next(serial))
    return response


def in_transaction(request, get_response):
    with transaction.atomic():
        return renew_cookie(request, get_response)


def count_visit(request, get_response):
    User.objects.update(last_name=next(serial))
    return get_response(request)


def rotation(*, is_early, is_atomic=False):
    """A middleware whose cookie is valid only while it equals the user's first name."""

    def rotate(request, get_response):
        token = f"token{next(serial)}"
        with transaction.atomic() if is_atomic else nullcontext():
            if is_early:
                User.objects.update(first_name=token)
            response = get_response(request)
        if not is_early:
            User.objects.update(first_name=token)
        response.set_cookie("token", token)
        return response

    return rotate


async def votes(visitor, times=3):
    async with socket(visitor, **UVICORN) as client:
        answers = []
        for _ in range(times):
            await client.say("increment", name="test.votes")
            message = await client.hear()
            answers.append(message.get("code", message["type"]))
        return answers


async def has_valid_token(visitor):
    return await User.objects.filter(first_name=visitor.browser.cookies["token"].value).aexists()


class TestOnSocket:
    pytestmark = on_socket

    @pytest.mark.parametrize("policy", [OneVote, InCoroutine, Catches, RawSql])
    @pytest.mark.parametrize("middleware", [renew_cookie, in_transaction])
    @pytest.mark.parametrize("name", ["ann", "guest"])
    async def test_one_vote(self, install, settings, policy, middleware, name):
        settings.DREF_POLICY = policy
        install(middleware)
        assert await votes(await SiteVisitor.named(name)) == ["written", "forbidden", "forbidden"]
        assert await Group.objects.acount() == 1

    async def test_guest_votes_although_a_middleware_records_each_visit(self, install, settings):
        settings.DREF_POLICY = OneVote
        install(count_visit)
        assert await votes(await SiteVisitor.named("guest")) == ["written", "forbidden", "forbidden"]
        assert await Group.objects.acount() == 1

    async def test_guest_is_denied_if_a_new_cookie_would_be_lost(self, install, settings):
        settings.DREF_POLICY = OneVote
        install(rotation(is_early=True))
        assert await votes(await SiteVisitor.named("guest")) == ["forbidden"] * 3
        assert await Group.objects.acount() == 0

    async def test_token_that_rotates_after_the_view_stays_valid_and_the_vote_counts(self, install, settings):
        settings.DREF_POLICY = OneVote
        install(rotation(is_early=False))
        ann = await SiteVisitor.named("ann")
        assert await votes(ann) == ["written", "forbidden", "forbidden"]
        assert await has_valid_token(ann)

    @pytest.mark.parametrize("middleware", [rotation(is_early=True), rotation(is_early=False, is_atomic=True)])
    async def test_vote_is_denied_if_its_record_would_lock_the_visitor_out(self, install, settings, middleware, caplog):
        settings.DREF_POLICY = OneVote
        install(middleware)
        ann = await SiteVisitor.named("ann")
        assert await votes(ann) == ["forbidden"] * 3
        assert await has_valid_token(ann)
        assert await Counter("test.votes").aget() == await Group.objects.acount() == 0
        assert REMEDY in caplog.text

        settings.DREF_POLICY = type("Remedied", (OneVote,), {"needs_middleware": False})
        assert await votes(ann) == ["written", "forbidden", "forbidden"]

    async def test_policy_that_only_reads_is_not_denied(self, install, settings):
        class Reads(AsRendered):
            def allows(self, user, ref_name, action):
                return User.objects.exists()

        settings.DREF_POLICY = Reads
        install(rotation(is_early=True))
        ann = await SiteVisitor.named("ann")
        assert await votes(ann) == ["written"] * 3
        assert await has_valid_token(ann)

    async def test_audit_lines_of_watches_and_rechecks_are_kept(self, install, settings, limits):
        class Audits(AsRendered):
            def allows(self, user, ref_name, action):
                Group.objects.create(name=next(serial))
                return Group.objects.count() < 3

        limits(RECHECK=0.05)
        settings.DREF_POLICY = Audits
        install(renew_cookie)
        async with socket(await SiteVisitor.named("ann")) as client:
            await handshakes.watch(client, "test.views")
            await client.expect("error", code="forbidden")

    async def test_caught_error_costs_only_the_answer_whose_write_it_undoes(self, install, settings, caplog):
        class Records(AsRendered):
            def allows(self, user, ref_name, action):
                if ref_name == "test.audited":
                    Group.objects.create(name="audit")
                with suppress(IntegrityError):
                    Group.objects.create(name=ref_name)
                return True

        settings.DREF_POLICY = Records
        await Group.objects.abulk_create([Group(name="test.audited"), Group(name="test.known")])
        ann = await SiteVisitor.named("ann")
        assert sorted(await ann.may_watch({}, "test.audited", "test.known", "test.new")) == ["test.known", "test.new"]
        assert await Group.objects.filter(name="test.new").aexists()
        assert REMEDY in caplog.text

    @pytest.mark.parametrize("declared", [True, False])
    async def test_policy_that_declares_its_needs_is_called_once(self, install, settings, declared):
        class InCache(AsRendered):
            needs_middleware = declared

            def allows(self, user, ref_name, action):
                return cache.add("voted", True) and User.objects.exists()

        settings.DREF_POLICY = InCache
        assert await votes(await SiteVisitor.named("ann")) == ["written", "forbidden", "forbidden"]


@pytest.mark.django_db
@pytest.mark.not_mysql("a socket closes the connection of a TestCase, except to SQLite in memory")
def test_vote_in_a_test_case_which_never_commits(install, settings):
    async def vote():
        return await votes(await SiteVisitor.named("ann"))

    settings.DREF_POLICY = OneVote
    install(renew_cookie)
    mails = []
    transaction.on_commit(lambda: mails.append("of the test's own code"))
    assert async_to_sync(vote)() == ["written", "forbidden", "forbidden"]
    assert not mails


@pytest.mark.django_db(transaction=True)
def test_caught_error_does_not_undo_the_write_of_an_earlier_answer():
    writes = PolicyWrites()
    with transaction.atomic(), writes.watching():
        assert writes.answers_to([lambda: Catches().allows(None, "test.votes", "increment")] * 2) == [True, False]
    assert (writes.lost, Group.objects.count()) == (set(), 1)


class TestOnPostgres:
    """There, a failed statement makes the server refuse all others until a rollback."""

    @pytest.fixture(autouse=True)
    def _as_default(self, postgres_tables):
        default = connections["default"]
        connections["default"] = connections[postgres_tables]
        yield
        connections["default"] = default

    def catch_error(self):
        with connection.cursor() as cursor, suppress(DatabaseError):
            cursor.execute("SELECT 1 / 0")
        return False

    def test_error_that_the_policy_catches_breaks_no_other_answer(self):
        writes = PolicyWrites()
        with transaction.atomic(), writes.watching():
            assert writes.answers_to([self.catch_error, connection.is_usable]) == [False, True]

    def test_transaction_that_a_middleware_has_broken_is_not_tried_forever(self):
        with transaction.atomic():
            self.catch_error()
            with pytest.raises(DatabaseError):
                PolicyWrites().answers_to([connection.is_usable])


def test_which_statements_may_write():
    reads = [
        'SELECT "update", COUNT(*) FROM "vote" WHERE "kind" = \'DELETE\' FOR NO KEY UPDATE',
        'SELECT COUNT(*) FROM "vote" FOR UPDATE',
        "/* traced */ (select 1) union (select 2)",
        "WITH RECURSIVE tree AS (SELECT 1) SELECT * FROM tree",
        "SELECT set_config('app.tenant', %s, true)",
        "SET LOCAL app.tenant = 7",
    ]
    writes = [
        "-- vote\ninsert into vote values (1)",
        "WITH spent AS (UPDATE quota SET used = 1 RETURNING 1) SELECT * FROM spent",
        "SELECT cast_vote(%s)",
        "SELECT * FROM shop.cast_vote(%s)",
        "CALL cast_vote(%s)",
        "REPLACE INTO vote VALUES (1)",
    ]
    assert [sql for sql in reads + writes if may_write(sql)] == writes
