"""What people type at `manage.py dref`, and what it prints for them."""

import io
import json
import threading

import pytest
from django.contrib.auth.models import Group
from django.core.management import CommandError, call_command

from dref_django import DRef, Election, Flag
from dref_django.management.dref import copy, refs
from dref_django.management.dref.console import terminal
from tests.management.conftest import dref
from tests.support.kinds import installed, make
from tests.support.patience import FOR_EVER, PATIENCE

HOSTILE = "Jörg\x1b[2J\x9b\u202e\r\nforged"
ESCAPED = r"Jörg\u001b[2J\u009b\u202e\r\nforged"


@pytest.fixture(autouse=True)
def memory(request):
    with installed(make("memory", request)) as backend:
        yield backend


class Screen(io.StringIO):
    def __init__(self):
        super().__init__()
        self.has_text = threading.Event()

    def isatty(self):
        return True

    def write(self, text):
        size = super().write(text)
        self.has_text.set()
        return size


@pytest.mark.parametrize(
    "command", ["get a", "get a --json", "list --values", "watch a --count 1", "watch a --count 1 --force-color"]
)
def test_value_stays_text_and_keeps_its_umlauts(command):
    DRef("a", "").set(HOSTILE)
    assert ESCAPED in dref(*command.split()).out


def test_own_colours_stay():
    DRef("a", 0).set(1)
    assert "\x1b[32;1m1\x1b[0m" in dref("watch", "a", "--count", "1", "--force-color").out


def test_identity_stays_text():
    with Election("e", identity=HOSTILE, ttl=FOR_EVER).lead():
        assert dref("leader", "e").out.startswith(ESCAPED)


def test_any_message_stays_text(monkeypatch):
    def handle(self, **options):
        self.stdout.write(HOSTILE)
        self.stderr.write(HOSTILE, self.style.WARNING)
        raise CommandError(HOSTILE)

    monkeypatch.setattr(refs.GetCommand, "handle", handle)
    outcome, shown = dref("get", "a"), ESCAPED.replace(r"\n", "\n    ")
    assert (outcome.out, outcome.err) == (f"{shown}\n", f"{shown}\n{shown}")


def test_output_that_lacks_the_characters_still_gets_json():
    DRef("a", "").set("ü\N{GRINNING FACE}")
    out = io.TextIOWrapper(io.BytesIO(), "ascii", write_through=True)
    call_command("dref", "get", "a", stdout=out)
    assert json.loads(out.buffer.getvalue()) == "ü\N{GRINNING FACE}"


def test_integer_that_is_too_long_names_the_limit():
    DRef("a", {}).set({"n": 10**45_000})
    assert "more than 65,536 bits" in dref("get", "a").out


@pytest.mark.parametrize("pattern", ["shop.", "shop.*", "sh*"])
def test_list_and_watch_take_the_same_patterns(pattern):
    for name in ("shop.a", "other"):
        DRef(name, 0).set(1)
    for command in (["list"], ["watch", "--timeout", "0"]):
        assert [each["name"] for each in dref(*command, pattern, "--json").records] == ["shop.a"]


def test_patterns_that_probably_mean_something_else_are_explained():
    DRef("shop.a", 0).set(1)
    assert "watch 'shop*'" in dref("watch", "shop", "--timeout", "0").err
    assert "only at the end" in dref("list", "*.a").err


@pytest.mark.django_db
def test_rollout_splits_lists_but_not_the_name_of_a_group():
    flag = Flag("f")
    Group.objects.create(name="Sales, Europe")
    Group.objects.bulk_create([Group(name="beta"), Group(name="vip")])
    outcome = dref("rollout", "f", "--groups", "beta,vip", "Sales, Europe", "--users", "7,", "8,9", "--percent", "5%")
    assert (outcome.code, outcome.err) == (0, "")
    rules = flag.rollout.get()
    assert (rules.groups, rules.users, rules.percent) == ({"beta", "vip", "Sales, Europe"}, {"7", "8", "9"}, 5)


def test_rollout_warns_of_an_address_and_of_a_misspelt_name():
    flag = Flag("checkout")
    assert "not e-mail addresses" in dref("rollout", flag.name, "--users", "ann@example.com").err
    assert "Did you mean 'checkout'?" in dref("rollout", "chekout").err


def test_silent_command_says_that_it_is_working(monkeypatch):
    screen = Screen()

    def handle(self, **options):
        terminal.show_count(self.stderr, lambda: "7 moved")
        monkeypatch.setattr(terminal, "SILENCE", 0.01)
        screen.has_text.wait(PATIENCE)

    monkeypatch.setattr(refs.GetCommand, "handle", handle)
    call_command("dref", "get", "a", stderr=screen, no_color=True)
    assert screen.getvalue().startswith("Still working after ")
    assert " s, 7 moved ...\n" in screen.getvalue()


def follow_once(source, target, monkeypatch):
    monkeypatch.setattr(copy, "_ends_within", lambda *_: True)
    return dref("copy", "--from", source, "--to", target, "--overwrite")


def test_copy_takes_urls_and_never_prints_them(redis_server, settings, monkeypatch):
    monkeypatch.setattr("dref_django.core.progress.INTERVAL", 0)
    source, target = (f"{redis_server.url}?key_prefix=url-{side}&timeout=60" for side in ("from", "to"))
    settings.DREF_BACKEND, settings.DREF_TEST_BACKEND = source, None
    DRef("a", 0).set(1, ttl=FOR_EVER)
    outcome = dref("copy", "--from", "default", "--to", target, "--once")
    assert (outcome.out, outcome.err) == ("1 copied, 1 in all\n", "1 copied ...\n")
    assert dref("copy", "--from", source, "--to", target, "--once").err.startswith("The target has refs already")
    assert "1 compared ..." in follow_once(source, target, monkeypatch).err
    refused = dref("copy", "--from", source, "--to", "redis://:sesame@host/x")
    assert refused.code == 2
    assert refused.err.startswith("--to")
    assert "sesame" not in refused.err
