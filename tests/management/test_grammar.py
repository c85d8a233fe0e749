"""Prefixes, `--using` and mistyped names mean the same in every subcommand."""

from contextlib import ExitStack

import pytest

from dref_django import Counter, Limit, Log, Series, lock, schedule
from dref_django.management.dref.console import exits
from dref_django.testing import isolate
from tests.limits.conftest import own_limits  # noqa: F401
from tests.management.conftest import dref
from tests.support.own_logs import own_logs  # noqa: F401
from tests.support.patience import FOR_EVER

LISTINGS = ["list", "logs", "series", "limits", "schedules", "consumers", "locks"]
ALIASES = {"canteen.coupons": "default", "canteen.refunds": "default", "desk.mails": "default", "canteen.hits": "fast"}


@pytest.fixture(autouse=True)
def _one_of_each_kind(settings, own_schedules, own_logs, own_limits):  # noqa: F811
    settings.DREF_BACKENDS = {"fast": "memory"}
    declared = []
    with isolate(), ExitStack() as stack:
        for name, using in ALIASES.items():
            log = Log(name, using=using)
            log.consumer("billing")(print)
            schedule(every=60, name=name, using=using)(print)
            stack.enter_context(lock(name, using=using, ttl=FOR_EVER))
            declared += [log, Counter(name, using=using), Limit(name, "1/m", using=using)]
            declared.append(Series(name, {"1h": "7d"}, using=using))
        yield


def listed(*arguments):
    outcome = dref(*arguments, "--json")
    assert outcome.code == exits.OK, outcome.err
    return [each.get("log", each["name"]) for each in outcome.records]


@pytest.mark.parametrize("listing", LISTINGS)
def test_listing_takes_a_prefix_and_a_back_end(listing):
    for prefix in ("canteen.", "canteen.*", "canteen*"):
        assert listed(listing, prefix, "--using", "default") == ["canteen.coupons", "canteen.refunds"]
    assert listed(listing, "canteen.", "--using", "fast") == ["canteen.hits"]
    for everything in ("", "*"):
        assert {"canteen.coupons", "desk.mails"} <= set(listed(listing, everything))
    assert listed(listing, "nothing.") == []
    assert "* is a wildcard only at the end" in dref(listing, "*.coupons*").err
    for pasted in (" canteen.", "'canteen.'", "canteen.\r"):
        outcome = dref(listing, pasted)
        assert repr(pasted) in outcome.err


@pytest.mark.parametrize("listing", LISTINGS)
def test_listing_says_when_its_prefix_finds_nothing(listing):
    outcome = dref(listing, "catneen.")
    assert (outcome.code, outcome.err) == (exits.OK, "No name begins with 'catneen.'.\n")
    assert "No name" not in dref(listing, "canteen.").err


@pytest.mark.parametrize("command", [*LISTINGS, "mirror --status", "schedules --pause canteen.coupons"])
def test_unknown_back_end_is_refused(command):
    outcome = dref(*command.split(), "--using", "fsat")
    assert (outcome.code, "'fsat'" in outcome.err) == (exits.USAGE, True)


def test_schedules_are_those_of_all_back_ends_by_default():
    assert listed("schedules", "canteen.") == ["canteen.coupons", "canteen.hits", "canteen.refunds"]


@pytest.mark.parametrize("typed", ["canteen.cupons", "CANTEEN.COUPONS", "canteen.coupons ", "coupons", "canteen.c"])
@pytest.mark.parametrize(
    ("command", "code"),
    [
        ("get NAME", exits.NO),
        ("log NAME", exits.NO),
        ("series NAME", exits.NO),
        ("limits NAME", exits.NO),
        ("limits NAME ada", exits.NO),
        ("limits NAME ada --reset", exits.NO),
        ("log NAME --clear", exits.USAGE),
        ("rollout NAME --percent 5", exits.USAGE),
        ("schedules --pause NAME", exits.USAGE),
        ("schedules --change-times NAME @daily", exits.USAGE),
        ("consumers --skip NAME:billing", exits.USAGE),
    ],
)
def test_mistyped_name_gets_a_suggestion(command, code, typed):
    outcome = dref(*(word.replace("NAME", typed) for word in command.split()))
    assert (outcome.code, "Did you mean 'canteen.coupons'" in outcome.err) == (code, True), outcome.err


@pytest.mark.parametrize("command", ["consume", "consumers --skip"])
def test_mistyped_consumer_gets_a_suggestion(command):
    outcome = dref(*command.split(), "canteen.coupons:biling")
    assert (outcome.code, "Did you mean 'canteen.coupons:billing'" in outcome.err) == (exits.USAGE, True)


@pytest.mark.parametrize("command", ["get", "log", "series", "limits", "schedules --using default --pause"])
def test_name_of_another_back_end_says_which(command):
    assert "is on another backend: add --using fast." in dref(*command.split(), "canteen.hits").err


def test_name_that_looks_like_a_prefix_is_still_shown():
    kept = [Series("kiosk.", {"1h": "7d"}), Limit("kiosk.", "1/m")]
    assert dref("series", kept[0].name).out.startswith("TIME")
    assert listed("limits", kept[1].name) == ["kiosk."]


@pytest.mark.parametrize(
    "command", ["consumers billing --skip canteen.coupons", "schedules billing --pause canteen.coupons"]
)
def test_prefix_beside_an_action_is_refused(command):
    outcome = dref(*command.split())
    assert (outcome.code, outcome.err.startswith("Unexpected argument 'billing'")) == (exits.USAGE, True)
