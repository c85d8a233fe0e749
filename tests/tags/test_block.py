"""What `{% dref_block %}` writes, and what it does to the request. tests/browser/blocks/test_blocks.py has the page."""

import contextvars
import functools
import re
from html import unescape
from types import SimpleNamespace

import pytest
from django.contrib.auth.models import Group
from django.core.cache import cache
from django.http import HttpResponse
from django.template import Context, Template, TemplateSyntaxError
from django.templatetags.cache import CacheNode
from django.urls import re_path
from django.utils.functional import SimpleLazyObject, keep_lazy
from django.views.decorators.cache import cache_page

import dref_django
from dref_django import Counter, DRef, Flag, Log, backends, is_refresh
from dref_django.core.commands import Read
from dref_django.live.sources.changed import ChangeSource
from dref_django.logs.pages import open_name
from dref_django.refs import refresh_writes
from dref_django.tags.mistakes import warn_once
from dref_django.testing import isolate
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.tags.blocks import REFRESH, render, states, wait_until_near

BLOCK = "{% dref_block 'changed' %}{{ text }}{% enddref_block %}"


@pytest.fixture(autouse=True)
def _own_back_end():
    with isolate():
        yield


@pytest.fixture
def serve(settings):
    def served(view):
        settings.ROOT_URLCONF = type("Urls", (), {"urlpatterns": [re_path("", view)]})

    return served


def test_a_prefix_is_logged_since_a_block_would_wait_for_ever(caplog):
    warn_once.cache_clear()
    render("{% dref_block 'shop.*' %}{% enddref_block %}")
    assert "takes no prefix" in caplog.text


def test_content_is_escaped_and_no_name_ends_the_comment():
    html = render("{% dref_block name %}{{ text }}{% enddref_block %}", name="--><script>", text="<b>")
    assert html.endswith("</template>&lt;b&gt;<template data-dref-block></template>")
    assert "-->" not in unescape(html)
    assert states(html)[0]["refs"][0]["name"] == "dref.changed:--><script>"


@pytest.mark.parametrize("arguments", ["'a' keys=1", "key=1 'a'", "misspelt", "7", "'a' url='https://x/'"])
def test_wrong_arguments_are_refused(arguments):
    with pytest.raises(TemplateSyntaxError):
        render("{% dref_block " + arguments + " %}{% enddref_block %}")


def test_id_follows_the_key_not_the_position():
    loop = "{% for each in keys %}{% dref_block 'changed' key=each %}{% enddref_block %}{% endfor %}" + BLOCK
    first, second = ([each["id"] for each in states(render(loop, keys=keys))] for keys in ("ab", "ba"))
    assert len(set(first)) == 3
    assert second == [first[1], first[0], first[2]]


ISOLATED = "{% for row in rows %}{% include cell with row=row only %}{% endfor %}"


@pytest.mark.parametrize(
    ("page", "arguments", "warns"),
    [
        (ISOLATED, "'changed'", True),
        (ISOLATED, "every=5", True),
        ("{% for number, row in pairs %}{% include cell %}{% endfor %}", "", True),
        (ISOLATED, "key=row.pk", False),
        (ISOLATED, "key='position'", False),
        (ISOLATED, "url='/'|add:row.name", False),
        ("{% dref_block %}" + ISOLATED + "{% enddref_block %}", "", False),
        ("{% dref_block 'changed' %}" + ISOLATED + "{% enddref_block %}", "", False),
        ("{% for row in rows %}{% include cell %}{% include cell %}{% endfor %}", "", False),
        ("{% include cell with row=rows.0 other=rows.1 %}{% include cell with row=rows.0 only %}", "", False),
    ],
)
def test_blocks_that_differ_only_in_their_rows_are_logged(client, serve, settings, caplog, page, arguments, warns):
    rows = [Group(pk=1, name="a"), Group(pk=2, name="b")]
    cell = Template("{% load dref %}{% dref_block " + arguments + " %}{% enddref_block %}")
    context = {"rows": rows, "cell": cell, "lazy": SimpleLazyObject(pytest.fail)}
    serve(lambda request: HttpResponse(render(page, request, pairs=list(enumerate(rows)), **context)))
    warn_once.cache_clear()
    for debug in (False, True, True):
        settings.DEBUG = debug
        client.get("/")
        assert caplog.text.count("key=row.pk") == (warns and debug)
        rows.reverse()  # another request may have other rows


def ids(source):
    return [each["id"] for each in states(render(source))]


def test_id_outlasts_a_release_that_adds_or_moves_other_blocks():
    table, pager, total = (BLOCK.replace("text", name) for name in ("table", "pager", "total"))
    before = ids(table + pager)
    new, *after = ids(total + pager + "<hr>" + table)
    assert after == before[::-1]
    assert new not in before


@pytest.mark.parametrize(
    ("arguments", "beside", "is_known"),
    [("'a'", "'b'", True), ("'a'", "", True), ("'a'", "'a'", False), ("", None, True), ("", "'b'", False)],
)
def test_block_with_new_markup_is_known_by_an_opening_tag_that_identifies_it(arguments, beside, is_known):
    other = "" if beside is None else "{% dref_block " + beside + " %}other{% enddref_block %}"
    old, new = (
        states(render("{% dref_block " + arguments + " %}" + text + "{% enddref_block %}" + other))[0] for text in "ab"
    )
    assert old["id"] != new["id"]
    assert ("tag" in old and old["tag"] == new["tag"]) is is_known


def test_copies_within_one_row_of_a_loop_are_told_apart():
    loop = "{% for match in matches %}{% for number, team in pairs %}" + BLOCK + "{% endfor %}{% endfor %}"
    home, away = states(render(loop, matches=[Group(pk=1)], pairs=[(1, Group(pk=2)), (2, Group(pk=3))]))
    assert home["id"] == away["id"]
    assert home["rows"].keys() == {"team"}
    assert home["rows"] != away["rows"]


def test_digest_of_a_row_cannot_be_computed_without_the_secret_key(settings):
    (before,) = states(render(BLOCK, author=Group(pk=1)))
    settings.SECRET_KEY = "another key"
    assert states(render(BLOCK, author=Group(pk=1)))[0]["rows"] != before["rows"]


def test_equal_blocks_get_other_ids_when_a_release_exchanges_them():
    first, second = ("{% with text=" + name + " %}" + BLOCK + "{% endwith %}" for name in ("open", "closed"))
    assert ids(first + second) == ids(first + second)
    assert len({*ids(first + second), *ids(second + first), *ids(first)}) == 5


def test_pages_hear_of_a_busy_counter_once_per_pause_and_of_its_last_change(monkeypatch):
    counter, told, pauses = Counter("changed"), [], []

    class Pages:
        outboxes = ()

        def opened(self, future):
            future.result()

        def push(self, raw):
            told.append(DRef("any")._decode("any", raw.data)["version"])

    class Source(ChangeSource):
        def push(self, raw):
            super().push(raw)
            heard.append(raw.version)

    heard = []
    loop = SimpleNamespace(call_later=lambda seconds, end: pauses.append(end))
    monkeypatch.setattr("dref_django.live.sources.changed.asyncio", SimpleNamespace(get_running_loop=lambda: loop))
    source = Source("dref.changed:changed", backends.get_backend())
    source.open(Pages())
    try:
        wait_until(lambda: told, "the first message", PATIENCE)
        for _ in range(50):
            counter.increment()
        wait_until(lambda: counter.version() in heard, "the last change", PATIENCE)
        assert told == [0]
        pauses.pop()()
        assert told == [0, counter.version()]
    finally:
        source.close()


def test_only_a_version_from_before_the_request_counts_as_seen(client, serve):
    changed = Counter("changed")

    def view(request):
        if "write" in request.GET:
            changed.increment()
        return HttpResponse(render(BLOCK, request))

    def seen(path):
        return states(client.get(path).text)[0]["refs"][0]["seen"]

    serve(view)
    wait_until_near(changed)
    assert seen("/") == 0
    assert seen("/?write") is None
    wait_until(lambda: seen("/") == changed.version(), "the version to be known", PATIENCE)


def test_page_with_a_block_is_not_stored_by_the_cache(client, serve):
    texts = iter(["first", "second"])
    serve(cache_page(600)(lambda request: HttpResponse(render(BLOCK, request, text=next(texts)))))
    assert "first" in client.get("/uncached-block/").text
    assert "second" in client.get("/uncached-block/").text


def test_only_a_get_with_the_header_is_a_refresh(client, serve):
    serve(lambda request: HttpResponse(str(is_refresh())))
    answers = [client.get("/"), client.post("/", headers=REFRESH), client.get("/", headers={"DRef-Refresh": "-->"})]
    assert [each.text for each in answers] == ["False"] * 3
    assert client.get("/", headers=REFRESH).text == "True"
    assert not is_refresh()


def test_work_that_outlives_a_refresh_is_no_part_of_it(client, serve):
    contexts = []
    serve(lambda request: HttpResponse(contexts.append(contextvars.copy_context())))
    client.get("/", headers=REFRESH)
    assert not contexts[0].run(is_refresh)


@pytest.mark.parametrize("way", ["set", "transaction", "buffered"])
def test_pages_are_told_which_changes_a_refresh_made(any_backend, client, serve, way):
    ref, told = DRef("changed", default=0), []

    class Pages:
        outboxes = ()

        def opened(self, future):
            future.result()

        def push(self, raw):
            told.append(DRef("any")._decode("any", raw.data))

    def view(request):
        if way == "buffered":
            Counter("changed", flush_interval=PATIENCE).increment()
        elif way == "set":
            ref.set(ref.get() + 1)
        else:
            with dref_django.transaction():
                ref.set(ref.get() + 1)
        return HttpResponse()

    def hear(cause):
        expected = {"version": ref.version(), "cause": cause, "pages": 0}
        wait_until(lambda: told and expected.items() <= told[-1].items(), f"{expected} in {told}", PATIENCE)

    serve(view)
    source = ChangeSource("dref.changed:changed", any_backend)
    source.open(Pages())
    try:
        hear(0)
        ref.set(5)
        cause = ref.version()
        client.get("/", headers=REFRESH)
        client.get("/", headers=REFRESH)
        assert ref.get() == 7
        hear(cause)
        ref.set(8)
        hear(ref.version())
    finally:
        source.close()


def test_refresh_that_sets_a_flag_with_a_rollout_makes_an_echo(client, serve):
    flag = Flag("beta")
    flag.roll_out(percent=10)
    serve(lambda request: (flag.set(True), HttpResponse())[1])
    client.get("/", headers=REFRESH)
    (noted,) = backends.get_backend().execute([Read(refresh_writes.record_of("beta"))])
    assert refresh_writes.versions_in(noted.data) == [flag.version()]


def test_refresh_that_appends_to_a_log_makes_an_echo(client, serve):
    serve(lambda request: (Log("visits").append(1), HttpResponse())[1])
    for headers in ({}, REFRESH):
        client.get("/", headers=headers)
    name = open_name("visits")
    page, noted = backends.get_backend().execute([Read(name), Read(refresh_writes.record_of(name))])
    assert refresh_writes.versions_in(noted.data) == [page.version]


@pytest.mark.parametrize("options", ["", "shared=True"])
def test_a_cached_block_stores_no_url(rf, options):
    source = (
        "{% load cache dref %}{% cache 60 inbox %}{% dref_block " + options + " %}{% enddref_block %}{% endcache %}"
    )
    cache.clear()
    Template(source).render(Context({"request": rf.get("/reset/secret-token/")}))
    html = Template(source).render(Context({"request": rf.get("/")}))
    cache.clear()
    assert "secret-token" not in html
    assert states(html)[0]["url"] == ""


def test_only_the_first_block_after_dref_script_writes_the_recorder():
    block = "{% dref_block %}{% enddref_block %}"
    script = "{% dref_script nonce='abc' %}"
    cached = "{% load cache %}{% cache 0 name %}" + block + "{% endcache %}"
    found = re.findall(r"<script [^>]*block-recorder[^>]*>", render(script + block + block))
    assert len(found) == 1
    assert 'nonce="abc"' in found[0]
    for source in (script, block, block + script, script + cached):
        assert "recorder" not in render(source)


@pytest.mark.parametrize("decorator", [lambda method: method, keep_lazy(str)], ids=["plain", "decorated"])
def test_a_cache_tag_with_its_own_render_method_stores_no_token(rf, settings, decorator):
    settings.DREF_POLICY = "dref_django.live.policy.AsRendered"

    class OwnCacheNode(CacheNode):
        @decorator
        def render(self, context):
            return cache.get_or_set(self.fragment_name, self.nodelist.render(context), timeout=0)

    template = Template("{% load cache dref %}{% dref 'outer' %}{% cache 0 name %}{% dref 'inner' %}{% endcache %}")
    template.nodelist[-1].__class__ = OwnCacheNode
    html = template.render(Context({"request": rf.get("/secret/")}))
    assert html.count("data-right") == html.count("/secret/") == 1


@pytest.mark.parametrize("is_member", [False, True])
def test_live_tag_gets_a_token_if_a_cache_tag_bypasses_the_cache(rf, settings, is_member):
    settings.DREF_POLICY = "dref_django.live.policy.AsRendered"

    class GuestsCacheNode(CacheNode):
        def render(self, context):
            return self.nodelist.render(context) if is_member else super().render(context)

    template = Template("{% load cache dref %}{% cache 0 name %}{% dref 'inner' %}{% endcache %}")
    template.nodelist[-1].__class__ = GuestsCacheNode
    assert ("data-right" in template.render(Context({"request": rf.get("/")}))) is is_member


def test_decorator_of_a_cache_tag_does_not_make_other_functions_count_as_one(rf, settings):
    settings.DREF_POLICY = "dref_django.live.policy.AsRendered"

    def timed(function):
        return functools.wraps(function)(lambda *args: function(*args))  # noqa: PLW0108

    class TimedCacheNode(CacheNode):
        render = timed(CacheNode.render)

    template = Template("{% load dref %}{% dref 'visits' %}")
    assert "data-right" in timed(template.render)(Context({"request": rf.get("/")}))


def test_replaced_render_method_of_the_cache_tag_stores_no_token(rf, settings, monkeypatch):
    settings.DREF_POLICY = "dref_django.live.policy.AsRendered"
    replaced = functools.wraps(CacheNode.render)(lambda node, context: node.nodelist.render(context))
    monkeypatch.setattr(CacheNode, "render", replaced)

    class WithoutCode(CacheNode):
        render = functools.partial(str)

    template = Template("{% load cache dref %}{% dref 'outer' %}{% cache 0 name %}{% dref 'inner' %}{% endcache %}")
    assert template.render(Context({"request": rf.get("/")})).count("data-right") == 1
