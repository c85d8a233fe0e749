"""Under django-tenants, a name that a tenant uses contains its schema, or is listed in `DREF_SHARED_NAMES`."""

from textwrap import dedent

import pytest

from tests.ecosystem.tenant_site import SETTINGS, tenant_site

pytestmark = pytest.mark.trial

WITH_ADMIN = [*SETTINGS["INSTALLED_APPS"], "django.contrib.admin"]
START = """
import asyncio, pytest
from concurrent.futures import ThreadPoolExecutor
from django import http, test, urls
from django.core.exceptions import ImproperlyConfigured
from django.db import connection, transaction as db
from django_tenants.utils import schema_context
from dref_django import *

db.atomic().__enter__()  # never committed
acme, globex = Client.objects.order_by("pk")

def refused(*uses):
    advice = "put the schema into.*has no value, and its jobs run again.*add .* to DREF_SHARED_NAMES"
    for number, use in enumerate(uses):
        with pytest.raises(ImproperlyConfigured, match=advice):
            use()
            print("not refused:", number, file=sys.stderr)

def in_thread(function):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function).result()
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory, redis_server, postgres_server):
    with tenant_site(tmp_path_factory.mktemp("site"), redis_server.url, postgres_server.url) as site:
        yield site


@pytest.fixture
def run(site):
    return lambda program, **settings: site.run(START + dedent(program), **settings)


def test_each_kind_of_name_needs_the_schema_or_a_listing(run):
    program = """
        def entered(manager):
            with manager:
                pass

        def in_transaction(name):
            with transaction():
                Counter(name).increment()

        def peek_after_the_operator(name):
            ref = DRef(name + ":copy", 0)
            with schema_context("public"):
                ref.peek(), ref.peek()
            ref.peek()

        uses = [
            lambda name: Counter(name).get(),
            lambda name: Counter(name).increment(),
            lambda name: Counter(name).on_commit().increment(),
            lambda name: Counter(name, flush_interval=60).increment(),
            lambda name: Counter(name).history(),
            lambda name: entered(Counter(name).changes()),
            lambda name: entered(watch(name + ":*")),
            lambda name: entered(DRef(name, 0).edit()),
            in_transaction,
            peek_after_the_operator,
            lambda name: entered(lock(name)),
            lambda name: entered(Semaphore(name, 2)),
            lambda name: entered(ReadWriteLock(name + ":rw").read()),
            lambda name: entered(Election(name).lead()),
            lambda name: entered(Partitions(name, count=1)),
            lambda name: once(name).run(int),
            lambda name: Presence(name).join("ann"),
            lambda name: Limit(name, "9/h").take("key"),
            lambda name: Log(name, keep=100).append(1),
            lambda name: Log(name, keep=100).on_commit().append(1),
            lambda name: Log(name, keep=100).read(),
            lambda name: Series(name).add(),
            lambda name: Series(name).total("1h"),
        ]
        with acme:
            for name in ("sales", "acme_sales", "globex:sales"):
                refused(*(lambda use=use: use(name) for use in uses))
            for name in ("acme:sales", "sales.acme", "stripe:calls"):
                [use(name) for use in uses]
            assert once("welcome", key="1:acme").run(lambda: "sent") == "sent"
            assert "DREF_SHARED_NAMES" in manage("dref add sales 1 --new")
            assert "DREF_SHARED_NAMES" in manage("dref set sales 1 --new")
        assert Counter("sales").version() == 0
    """
    run(program, DREF_SHARED_NAMES=["stripe:*"])


def test_key_of_a_job_may_be_a_tuple_with_the_schema(run):
    run("""
        with acme:
            assert [once("greet", key=("acme", 1)).run(lambda: "sent") for _ in range(2)] == ["sent", None]
            refused(lambda: once("greet", key=("globex", 1)).run(int))
    """)


def test_error_for_a_room_gives_the_name_that_the_tag_uses(run):
    run("""
        with acme, pytest.raises(ImproperlyConfigured, match='f"{schema}/lobby"'):
            Presence("lobby").list()
    """)


def test_flags_and_settings_can_be_read_but_not_changed(run):
    run("""
        beta = Flag("beta")
        class Site:
            __module__ = "shop.refs"
            logo = DRef(default="")
        Site.logo.set("ours")
        with acme:
            assert (beta.on(1), beta.peek(), Site.logo.get(), Site.logo.peek()) == (False, False, "ours", "ours")
            refused(beta.toggle, lambda: beta.roll_out(percent=100), lambda: Site.logo.set("x"), Site.logo.delete)
            refused(lambda: Site.logo.expire(1), Site.logo.on_commit, Site.logo.edit().__enter__)
        assert (beta.on(1), Site.logo.get()) == (False, "ours")
    """)


def test_work_that_began_elsewhere_ends_in_any_tenant(run):
    run("""
        from dref_django.monitoring.health import check_all
        room = Presence("workers")
        room.join("me")
        with lock("nightly"):
            acme.activate()
        assert room.leave("me")
        DRef("imported", 0).on_change(print).close()  # as a module does that a tenant's request imports

        with schema_context("public"):
            orders = Log("orders", keep=100)
            orders.append(1), orders.append(2)
        billed = []
        orders.consumer("bill", start="oldest")(lambda event: (acme.activate(), billed.append(event.value)))
        assert "FAILED" not in manage("dref consume --drain") and billed == [1, 2]
        assert "FAILED" not in manage("dref list") + manage("dref logs") + manage("dref consumers")
        assert "DREF_SHARED_NAMES" not in manage("dref doctor") + str(check_all())

        with globex, test.TestCase.captureOnCommitCallbacks(execute=True), acme:
            Counter("acme:late").on_commit().increment()
        assert Counter("acme:late").get() == 1
    """)


def test_locks_of_rows_are_apart_also_where_no_tenant_is_active(run):
    run("""
        with acme:
            ann = User.objects.create(pk=1)
            article = Article.objects.create(pk=1)
            assert lock(ann).names + lock(article).names == ("acme/auth.user:1", "acme/shop.article:1")
            with lock(acme):  # a shared row needs no listing
                assert lock(acme).names == (f"customers.client:{acme.pk}",)
        assert in_thread(lambda: lock(ann).names + lock(article).names) == ("acme/auth.user:1", "acme/shop.article:1")
        assert lock(User.objects.create(pk=1)).names == ("auth.user:1",)
        with pytest.raises(InvalidName, match="schema_context"):
            lock(Article(pk=1))
    """)


def test_row_that_an_earlier_release_has_pickled_keeps_its_tenant(run):
    run("""
        ann = User(pk=1)
        ann._state.__dict__ = {"db": "default", "adding": False, "ref_tenant": "acme"}
        assert lock(ann).names == ("acme/auth.user:1",)
        ann.save()
        assert lock(ann).names == ("auth.user:1",)
    """)


def test_limits_count_the_visitors_of_each_tenant_apart(run):
    program = """
        logins, exports, everywhere = Limit("logins", "1/h"), Limit("exports", "1/h"), Limit("everywhere", "1/h")
        view = lambda request: http.HttpResponse()
        settings.ROOT_URLCONF = (
            urls.path("ip", limit("1/h", by="ip", name="ip")(view)),
            urls.path("all", limit("1/h", by="everybody", name="all")(view)),
            urls.path("listed", limit(everywhere, by="ip")(view)),
            urls.path("all-listed", limit(everywhere, by="everybody")(view)),
            urls.path("own", limit(logins, by=lambda request: (request.tenant.schema_name, "ann"))(view)),
        )
        def statuses(path):
            return [test.Client().get(path, headers={"host": host}).status_code for host in ("acme", "globex", "acme")]

        assert statuses("/ip") == statuses("/all") == statuses("/own") == [200, 200, 429]
        assert statuses("/listed") == statuses("/all-listed") == [200, 429, 429]
        assert not everywhere.take()
        assert logins.reset(("acme", "ann"))
        for tenant in (acme, globex):
            with tenant:
                user = User(pk=1)
                assert all(map(exports.take, [user, (user, "csv"), Article(pk=1), tenant]))
                assert not exports.take(user)
    """
    run(program, DREF_SHARED_NAMES=["everywhere"])


def test_error_shows_in_a_projects_tests(run, site):
    (site.folder / "test_sales.py").write_text(
        dedent("""
        import pytest
        from django.core.exceptions import ImproperlyConfigured
        from django_tenants.test.cases import FastTenantTestCase
        from django_tenants.utils import schema_context
        from dref_django import Counter

        class Case(FastTenantTestCase):
            get_test_schema_name = classmethod(lambda cls: "acme")

            def test_sync(self):  # a TestCase never runs the commit hook
                self.assertRaisesMessage(ImproperlyConfigured, "DREF_SHARED_NAMES", Counter("sales").on_commit)

            async def test_async(self):
                with self.assertRaisesMessage(ImproperlyConfigured, "DREF_SHARED_NAMES"):
                    await Counter("sales").aincrement()

        def test_isolated(dref_isolated):
            with schema_context("acme"), pytest.raises(ImproperlyConfigured, match="DREF_SHARED_NAMES"):
                Counter("sales").increment()
        """)
    )
    run("""
        from django.test.runner import DiscoverRunner
        runner = DiscoverRunner()
        runner.setup_test_environment()
        result = runner.run_suite(runner.build_suite(["test_sales.Case"]))
        assert result.wasSuccessful() and result.testsRun == 2
        os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
        assert pytest.main(["-p", "dref_django.testing.pytest_plugin", "test_sales.py::test_isolated"]) == 0
    """)


def test_staff_of_a_tenant_see_only_its_values(run):
    program = """
        from django.test import RequestFactory
        from dref_django.admin import rights
        from dref_django.live.policy import Policy
        from dref_django.monitoring.health import HealthView

        request = RequestFactory().get("/")
        request.user = boss = User(pk=1, is_staff=True, is_superuser=True)
        names = ["acme/shop.article.1.views", "motd", "globex/shop.article.1.views", "acme:globex:1", "motd:globex"]

        def sees():
            may_watch = [Policy().allows(boss, name, "watch") for name in names]
            prefixes = [Policy().allows_prefix(boss, prefix, "watch") for prefix in ("acme/", "", "motd")]
            has_details = b'"default": {' in HealthView.as_view()(request).content
            return may_watch, prefixes, rights.may_see_refs(request), has_details

        assert sees() == ([True] * 5, [True] * 3, True, True)
        with acme:
            assert sees() == ([True, True, False, False, False], [True, False, False], False, False), sees()
    """
    run(program, DREF_SHARED_NAMES=["motd", "acme:*"], INSTALLED_APPS=WITH_ADMIN)


def test_row_raises_in_another_tenant_but_can_be_copied_there(run):
    run("""
        with acme:
            for pk in (1, 2, 3):
                Article.objects.create(pk=pk, views=pk * 10)
            first, second, third = Article.objects.order_by("pk")
            kept, kept_flag = Article.views.at(1), first.is_new
            kept.peek(), kept.peek(), kept_flag.peek(), kept_flag.peek()
        operator = Member.objects.create(pk=1)
        with globex:
            for use in (first.views.get, first.views.increment, kept.peek, kept_flag.peek, operator.points.get):
                with pytest.raises(InvalidName, match="but 'globex' is active"):
                    use()
            with test.TestCase.captureOnCommitCallbacks(execute=True), db.atomic():
                first.save()
                second.stock = 7
                second.full_clean()
                second.save()
                Article.objects.bulk_create([third])
            values = [(row.views.get(), row.stock.get()) for row in (first, second, third)]
            assert values == [(10, 50), (20, 7), (30, 50)]
            assert first.views.name == "globex/shop.article.1.views"
    """)


def test_rollout_names_a_user_with_the_tenant(run):
    program = """
        beta = Flag("search")
        with globex:
            bob = User.objects.create(pk=1)
        with acme:
            ann = User.objects.create(pk=1)
            beta.roll_out(users=[ann])
            assert beta.on(ann) and beta.on(1)
        with globex:
            assert not beta.on(bob) and not beta.on(1)
        assert in_thread(lambda: (beta.on(ann), beta.on(bob), beta.on(1))) == (True, False, False)

        with pytest.raises(InvalidValue, match="as in acme/1"):
            beta.roll_out(users=[1])
        beta.roll_out(users=[], percent=100, exclude_users=["globex/1"])
        assert (beta.on(ann), beta.on(bob), beta.on(1)) == (True, False, False)
        assert "dref.E130" not in manage("check --deploy")

        from dref_django.admin.users import keys_of
        assert keys_of("globex/1, acme/1", ["globex/1"]) == ["globex/1", "acme/1"]

        from dref_django.rollouts.rollout import Rollout
        beta.rollout.set(Rollout(users=frozenset({"1"})))  # as earlier releases stored it
        beta.roll_out(users=[1], staff=True)
        assert beta.on(ann) and beta.on(bob)
        assert "dref.E130" in manage("check --deploy")
    """
    run(program, DREF_SHARED_NAMES=["search"], INSTALLED_APPS=WITH_ADMIN)


def test_admin_says_how_to_enter_a_tenants_user(run):
    program = """
        from dref_django.admin.users import keys_of
        with acme:
            User.objects.create(username="ann")
        for entry in ("ann", "acme/ann"):
            with pytest.raises(InvalidValue, match="as in acme/7"):
                keys_of(entry, [])
    """
    run(program, INSTALLED_APPS=WITH_ADMIN)


def test_settings_that_would_share_values_are_errors(run, site):
    program = """
        assert "dref.E129" in manage("check")
        with acme:
            refused(Counter("sales").get)
            with pytest.raises(ImproperlyConfigured, match="by_schema"):
                Article.views.at(1).get()
    """
    run(program, DREF_SHARED_NAMES="*", DREF_FIELD_NAMESPACE=None)
    site.run(
        'assert "dref.E129" not in manage("check")',
        DREF_SHARED_NAMES=None,
        INSTALLED_APPS=SETTINGS["INSTALLED_APPS"][1:],
    )
