"""`AsRendered`: a visitor may watch what a view has shown them, and nothing else."""

import json
import re
from urllib.parse import urlencode

import pytest
from django.contrib.auth.models import AnonymousUser, User
from django.template import engines

from dref_django import Counter, DRef, Flag, Log, Presence, Series
from dref_django.live.access.watch_tokens import HeldTokens
from dref_django.live.policy import AsRendered
from dref_django.live.protocol.wire import ALIAS_SEPARATOR
from dref_django.testing import isolate
from tests.live.access.rendered_site import VIEWS, SiteVisitor, _site, pytestmark, rotate_key, with_other_sign_ins  # noqa: F401
from tests.live.client import TIMEOUT

HOLDERS = ["ann", "ann in another browser", "bob", "guest", "guest in another browser", "anonymous", "anonymous too"]
HOLDERS += ["ann by token", "bob by token", "ann as bob"]
MAY_USE_THE_PAGE_OF = {owner: [owner] for owner in ["ann", "bob", "guest", "bob by token", "ann as bob"]}
MAY_USE_THE_PAGE_OF["anonymous"] = HOLDERS


@pytest.mark.usefixtures("with_other_sign_ins")
@pytest.mark.parametrize("owner", MAY_USE_THE_PAGE_OF)
async def test_who_holds_whose_page(owner, settings):
    visitors = {name: await SiteVisitor.named(name) for name in HOLDERS}
    assert await visitors[owner].may_watch({}, "test.views") == []
    rights = await visitors[owner].open()
    assert [name for name, each in visitors.items() if await each.may_watch(rights)] == MAY_USE_THE_PAGE_OF[owner]
    rotate_key(settings)
    assert [name for name, each in visitors.items() if await each.may_watch(rights)] == MAY_USE_THE_PAGE_OF[owner]


async def test_right_is_for_reading_one_name():
    ann = await SiteVisitor.named("ann")
    right = (await ann.open())["test.views"]
    others = ["test.other", "dref.changed:test.views", "dref.flag:test.views", "dref.presence:test.views"]
    assert await ann.may_watch(dict.fromkeys(others, right)) == []
    async with ann.socket() as client:
        await client.watch("test.views", rights={"test.views": right})
        await client.until("test.views", None)
        for type_, fields in [
            ("increment", {"name": "test.views"}),
            ("set", {"name": "test.views", "value": 1}),
            ("compare_and_set", {"name": "test.views", "value": 1, "version": 0}),
            ("join", {"rooms": ["test.views"]}),
        ]:
            await client.say(type_, **fields, rights={"test.views": right})
            await client.expect("error", code="forbidden")
        await client.expect("joined", rooms=[])
        await client.say("watch", prefixes=["test.views"], rights={"test.views": right})
        await client.expect("error", code="forbidden", prefixes=["test.views"])


@pytest.mark.parametrize("wrong", ["", ":", "::", "x" * 1000, "\ud800:a:b"])
async def test_text_that_is_no_right_is_refused(wrong):
    assert await SiteVisitor().may_watch({"test.views": wrong}) == []


async def test_right_is_for_one_back_end(settings):
    settings.DREF_BACKENDS = {"fast": {"BACKEND": "memory", "KEY_PREFIX": "fast"}}
    with isolate():
        visitor, job = SiteVisitor(), DRef("test.job", using="fast")
        await job.aset({"done": 1, "owner": "bob"})
        ((name, right),) = (await visitor.open('{% dref job field="done" %}', job=job)).items()
        assert await visitor.may_watch({name: right}) == []
        key, (ticket,) = name + ALIAS_SEPARATOR + "fast", re.findall('data-ticket="(.*?)"', visitor.html)
        async with visitor.socket() as client:
            await client.watch(tickets={key: ticket}, rights={key: right})
            assert await client.value(key) == {"done": 1}


async def sign_out(ann):
    await ann.browser.alogout()


async def deactivate(ann):
    await User.objects.aupdate(is_active=False)


async def change_password(ann):
    await User.objects.aupdate(password="another")


@pytest.mark.parametrize("end", [sign_out, deactivate, change_password])
async def test_right_ends_with_the_sign_in(end, limits):
    if end is not sign_out:  # which needs no wait
        limits(RECHECK=0.05)
    ann = await SiteVisitor.named("ann")
    rights, cookie = await ann.open(), ann.cookie
    async with ann.socket() as client:
        await client.watch("test.views", rights=rights)
        await client.until("test.views", None)
        await end(ann)
        await client.expect("error", code="forbidden", names=["test.views"])
    ann.browser.cookies.load(cookie)
    assert await ann.may_watch(rights) == []


@pytest.mark.parametrize("engine", ["db", "signed_cookies"])
async def test_right_does_not_come_back_with_the_next_sign_in(engine, settings):
    settings.SESSION_ENGINE = f"django.contrib.sessions.backends.{engine}"
    ann = await SiteVisitor.named("ann")
    rights = await ann.open()
    session = await ann.browser.asession()
    await session.aset("cart", 1)
    await session.asave()
    ann.browser.cookies["sessionid"] = session.session_key
    assert await ann.may_watch(rights) == ["test.views"]
    await ann.browser.alogout()
    await ann.sign_in("ann")
    assert await ann.may_watch(rights) == []
    assert await ann.may_watch(await ann.open()) == ["test.views"]


async def test_right_expires_and_the_view_gives_a_new_one(limits, monkeypatch, caplog):
    limits(RECHECK=0.05)
    now = [1_800_000_000]
    monkeypatch.setattr("django.core.signing.time", type("time", (), {"time": lambda: now[0]}))
    visitor = SiteVisitor()
    rights = await visitor.open()
    assert 'data-view="/page/"' in visitor.html
    now[0] += 3600
    async with visitor.socket() as client:
        await client.watch("test.views", rights=rights)
        await client.until("test.views", None)
        now[0] += 1
        await client.expect("error", code="forbidden", message="your watch token has expired")
    assert await visitor.may_watch(rights) == []
    assert await visitor.may_watch(await visitor.open()) == ["test.views"]
    assert "denies" not in caplog.text


JOB = {"done": 1, "total": 4, "owner": {"name": "Bob", "salary": 9}, "steps": ["a", "b"]}


@pytest.mark.parametrize(
    ("source", "sent"),
    [
        ('{% dref job field="owner.name" %}', {"owner": {"name": "Bob"}}),
        ('{% dref job field="steps.1" %}', {"steps": {"1": "b"}}),
        ('{% dref_chart job field="done" %}', {"done": 1}),
        ('{% dref_progress job field="done" max_field="total" %}', {"done": 1, "total": 4}),
        ('{% dref_flag job field="owner.salary" %}paid{% enddref_flag %}', {"owner": {"salary": True}}),
        ("{% dref_flag job %}running{% enddref_flag %}", True),
    ],
)
async def test_tag_that_shows_a_part_gives_only_that_part(source, sent):
    visitor, job = SiteVisitor(), DRef("test.job", JOB)
    await job.aset(JOB)
    ((name, right),) = (await visitor.open(source, job=job)).items()
    assert not re.search(r"salary&quot;:9", visitor.html)
    others = ["test.job", "dref.part:owner:test.job", "dref.part:owner.salary:test.job", "dref.part::test.job"]
    assert await visitor.may_watch(dict.fromkeys([name, *others], right)) == [name]
    async with visitor.socket() as client:
        await client.watch(name, rights={name: right})
        assert await client.value(name) == sent


async def test_page_does_not_hear_of_changes_in_other_parts():
    visitor, job = SiteVisitor(), DRef("test.job")
    await job.aset(JOB)
    rights = await visitor.open('{% dref job field="done" %}{% dref job field="total" %}', job=job)
    done, total = rights
    async with visitor.socket() as first, visitor.socket() as second:
        for client, name in ((first, done), (second, total)):
            await client.watch(name, rights=rights)
            await client.value(name)
        await job.aset({**JOB, "total": 5})
        assert await second.value(total) == {"total": 5}
        await job.aset({**JOB, "done": 2})
        assert await first.value(done) == {"done": 2}


async def test_count_of_a_room_does_not_give_its_members():
    visitor, room = SiteVisitor(), Presence("test.room")
    rights = await visitor.open('{% dref "dref.presence:test.room" field="count" %}')
    async with visitor.socket() as client:
        await client.watch(*rights, rights=rights)
        await room.ajoin("bob")
        await client.until(*rights, {"count": 1})
    await room.aleave("bob")


async def test_flags_charts_and_blocks_are_covered_without_their_values():
    ann = await SiteVisitor.named("ann")
    source = """{% dref_flag beta %}new{% enddref_flag %} {% dref_flag "test.later" %}new{% enddref_flag %}
        {% dref_chart sales window="1h" %} {% dref_block orders chat %}rows{% enddref_block %}"""
    declared = {"beta": Flag("test.beta"), "sales": Series("test.sales"), "chat": Log("test.chat")}
    rights = await ann.open(source, **declared, orders=Counter("test.orders"))
    kinds = [name.partition(":")[0] for name in rights]
    assert kinds == ["dref.flag", "dref.part", "dref.flag", "dref.series", "dref.changed", "dref.changed"]
    more = ["test.beta", "test.later", "test.orders", "dref.series:test.sales?window=24h"]
    assert await ann.may_watch(rights, *more) == list(rights)
    async with ann.socket() as client:
        await client.say("follow", logs={"test.chat": {}}, rights=rights)
        await client.expect("error", code="forbidden", logs=["test.chat"])


async def test_records_of_the_app_stay_hidden():
    visitor = SiteVisitor()
    rights = await visitor.open('{% dref name %}{% dref name field="0" %}', name="test.views\x1fdref.history")
    assert await visitor.may_watch({}, *rights) == await visitor.may_watch(rights) == []


async def test_event_stream_takes_rights():
    ann = await SiteVisitor.named("ann")
    query = urlencode({"name": "test.views", "rights": json.dumps(await ann.open())})
    for visitor, answer in ((ann, b'"watching"'), (await SiteVisitor.named("bob"), b'"forbidden"')):
        server = await visitor.request("/events/", query)
        _retry, _hello, first = [(await server.receive_output(TIMEOUT))["body"] for _ in range(3)]
        await server.send_input({"type": "http.disconnect"})
        await server.wait(TIMEOUT)
        assert answer in first


@pytest.mark.parametrize("address", ["/async/", "/no-template/"])
async def test_other_kinds_of_views_give_the_same_right(address):
    ann = await SiteVisitor.named("ann")
    rights = await ann.open(address=address)
    assert await ann.may_watch(rights) == ["test.views"]
    assert await SiteVisitor().may_watch(rights) == []


@pytest.mark.parametrize("address", ["/cached/", "/public/"])
async def test_only_pages_of_anonymous_visitors_may_be_in_shared_caches(address):
    ann, anonymous = await SiteVisitor.named("ann"), SiteVisitor()
    own = await ann.open(address=address)
    assert b"private" in ann.headers[b"Cache-Control"]
    assert b"public" not in ann.headers[b"Cache-Control"]
    assert await anonymous.open(address=address) != own
    assert b"private" not in anonymous.headers[b"Cache-Control"]
    assert await SiteVisitor().may_watch(await SiteVisitor().open(address=address)) == ["test.views"]


async def test_cached_fragment_has_no_right_and_the_log_says_so(caplog):
    ann, inner = await SiteVisitor.named("ann"), engines["django"].from_string("{% load dref %}" + VIEWS).template
    assert await ann.open("{% load cache %}{% cache 60 top %}{% include inner %}{% endcache %}", inner=inner) == {}
    assert await ann.may_watch({}, "test.views") == []
    assert "none inside {% cache %}" in caplog.text


class Stricter(AsRendered):
    def allows(self, user, ref_name, action):
        if ref_name.startswith("test.payroll"):
            return False
        return ref_name == "test.public" or super().allows(user, ref_name, action)


async def test_subclass_allows_and_denies_more(settings):
    settings.DREF_POLICY = f"{__name__}.Stricter"
    visitor = SiteVisitor()
    rights = await visitor.open(VIEWS + '{% dref "test.payroll" %}{% dref "test.payroll" field="sum" %}')
    assert len(rights) == 3
    assert await visitor.may_watch(rights, "test.public") == ["test.views", "test.public"]


async def test_default_policy_neither_gives_nor_takes_rights(settings):
    visitor = SiteVisitor()
    rights = await visitor.open()
    del settings.DREF_POLICY
    assert await visitor.may_watch(rights) == []
    assert await visitor.open('{% dref "test.job" field="done" %}') == {}
    assert 'name="test.job"' in visitor.html


async def test_tokens_for_names_that_are_not_watched_do_not_pile_up():
    rights = await SiteVisitor().open(VIEWS + '{% dref "test.other" %}')
    held = HeldTokens(AsRendered(), "default", None)
    held.add(rights)
    held.keep(["test.views"])
    assert held.valid(AnonymousUser(), rights) == {"test.views"}


async def test_right_needs_no_authentication_middleware(settings):
    settings.MIDDLEWARE = []
    assert await SiteVisitor().may_watch(await SiteVisitor().open()) == ["test.views"]
