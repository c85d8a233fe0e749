"""A worker of release 5c37b41, with its real code, beside rollouts whose rules it does not know."""

from datetime import UTC, datetime

import pytest

from dref_django import Flag
from tests.releases.stores import Shop, unpack
from tests.support.patience import PATIENCE
from tests.support.servers import RedisServer

pytestmark = pytest.mark.trial

RULES = {
    "percent": 100,
    "users": ["ann", "bob"],
    "staff": True,
    "where": {"plan": "pro"},
    "start": datetime(2020, 1, 1, tzinfo=UTC),
    "exclude_users": ["bob"],
    "exclude_groups": [],
    "exclude_where": {"company": [7]},
    "percent_by": "company",
}
ANN, BOB, CYD, DAN = (
    {"key": key, "plan": "pro", "company": company} for key, company in [("ann", 1), ("bob", 1), ("cyd", 7), ("dan", 1)]
)
EVERYBODY = [ANN, BOB, CYD, DAN]


@pytest.fixture(scope="module")
def redis():
    with RedisServer(appendonly=False) as server:
        yield {"BACKEND": "redis", "TIMEOUT": PATIENCE, "OPTIONS": {"URL": server.url}}


@pytest.fixture(scope="module")
def old(redis, tmp_path_factory):
    tree = unpack("5c37b41", "package", tmp_path_factory.mktemp("release"))
    with Shop(tmp_path_factory.mktemp("shop"), redis, tree=tree) as shop:
        yield shop


@pytest.fixture
def flag(redis, settings):
    settings.DREF_BACKEND = redis
    flag = Flag("checkout")
    flag.rollout.delete()
    flag.roll_out(**RULES)
    return flag


def answers(flag):
    flag.rollout.get()  # so that no notification is waited for
    return [flag.on(each) for each in EVERYBODY]


def test_it_gives_the_flag_to_nobody_until_the_new_rules_are_gone(old, flag):
    assert answers(flag) == [True, False, False, True]
    assert old.ask("flag_answers", flag.name, EVERYBODY) == [False] * 4
    flag.roll_out(exclude_users=[], exclude_where={}, percent_by=None)
    assert old.ask("flag_answers", flag.name, EVERYBODY) == answers(flag) == [True] * 4


def test_it_does_not_split_a_company(old, flag):
    flag.roll_out(exclude_users=[], exclude_where={}, percent=50)
    assert not any(old.ask("flag_answers", flag.name, [{**DAN, "key": key} for key in range(30)]))


@pytest.mark.parametrize(
    "rules",
    [
        {"percent": 100, "users": ["ann", "bob", "cyd"], "groups": [], "staff": False},  # what its admin sends
        {"where": {}},
        {"start": None},
        {"until": None},
        {"variants": {"blue": 1}},
    ],
    ids="-".join,
)
def test_its_changes_count_and_keep_the_new_rules(old, flag, rules):
    old.ask("roll_out", flag.name, rules)
    after = flag.rollout.get()
    flag.roll_out(**RULES, variants={})
    flag.roll_out(**rules)
    assert after == flag.rollout.get()
    old.ask("roll_out", flag.name, rules)
    assert answers(flag) == [True, False, False, True]
    assert old.ask("flag_answers", flag.name, EVERYBODY) == [False] * 4


def test_its_revert_keeps_the_new_rules(old, flag):
    before = flag.rollout.get()
    old.ask("roll_out", flag.name, {"percent": 5})
    assert (flag.rollout.get().percent, flag.rollout.get().exclude_users) == (5, {"bob"})
    old.ask("revert_rollout", flag.name)
    assert flag.rollout.get() == before
    assert old.ask("flag_answers", flag.name, EVERYBODY) == [False] * 4


def test_if_it_drops_both_copies_the_flag_is_off_and_says_why(old, flag, caplog):
    old.ask("roll_out", flag.name, {"where": {}})
    old.ask("roll_out", flag.name, {"percent": 99})
    old.ask("revert_rollout", flag.name)
    assert answers(flag) == old.ask("flag_answers", flag.name, EVERYBODY) == [False] * 4
    assert "an earlier release has dropped" in caplog.text
    flag.rollout.set(flag.rollout.history()[0].old)
    assert flag.rollout.get().exclude_users == {"bob"}


def test_it_can_switch_the_flag_off(old, flag):
    old.ask("switch_off", flag.name)
    assert flag.get() is False
    assert answers(flag) == [False] * 4


def test_visitors_keep_the_answers_that_it_gave(old, flag):
    flag.rollout.delete()
    old.ask("roll_out", flag.name, {"percent": 40, "users": ["visitor-3"], "where": {"plan": ["pro", "team"]}})
    visitors = [{"key": f"visitor-{number}", "plan": ("pro", "free")[number % 2]} for number in range(200)]
    flag.rollout.get()
    before = old.ask("flag_answers", flag.name, visitors)
    assert 20 < sum(before) < 60
    assert [flag.on(each) for each in visitors] == before
