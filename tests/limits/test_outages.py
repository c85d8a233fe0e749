"""Limits while the backend is away, loses a reply, or lacks the command; and what operators see of them."""

from urllib.parse import urlsplit

import pytest
from django.core.checks import run_checks
from prometheus_client import CollectorRegistry

from dref_django import Limit, LimitTimeout, Unavailable, Verdict
from dref_django.backends import Backend, Params
from dref_django.backends.memory import MemoryBackend
from dref_django.backends.retry import NotSent
from dref_django.core.commands import Take
from dref_django.limits.checks import check_support
from dref_django.limits.keys import entry_name
from dref_django.limits.outages import outages_of
from dref_django.monitoring import health, metrics
from tests.limits.conftest import logged, passes
from tests.support.kinds import installed, make
from tests.support.own_logs import own_logs  # noqa: F401
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.proxy import TcpProxy


class Sharded(MemoryBackend):
    """Each limit is a shard, and those in `away` cannot be reached."""

    def __init__(self):
        super().__init__(Params(timeout=0.1))
        self.away, self.takes = {"x"}, 0

    def shard(self, name):
        return name.partition(":")[2].partition(":")[0]

    def send(self, commands, now, timeout):
        self.takes += isinstance(commands[0], Take)
        if self.shard(commands[0].name) in self.away:
            raise NotSent from ConnectionRefusedError("down")
        return super().send(commands, now, timeout)


class Older(MemoryBackend):
    supports = Backend.supports


@pytest.fixture(autouse=True)
def _one_minute_lasts(monkeypatch):
    for name in ("LOG_EVERY", "STABLE"):
        monkeypatch.setattr(f"dref_django.limits.outages.{name}", FOR_EVER)


@pytest.fixture
def away():
    with installed(Sharded()) as backend:
        yield backend


@pytest.mark.usefixtures("away")
def test_the_user_chooses(call, settings):
    assert call(Limit("x", "1/m"), "take") == Verdict(False, 0, 1.0, unavailable=True)
    settings.DREF_LIMITS = {"UNAVAILABLE": "allow"}
    assert call(Limit("x", "1/m"), "take") == Verdict(True, 0, unavailable=True)
    assert not call(Limit("x", "1/m", unavailable="refuse"), "take")
    with pytest.raises(Unavailable, match="down"):
        call(Limit("x", "1/m", unavailable="raise"), "take")
    with pytest.raises(Unavailable):
        call(Limit("x", "1/m"), "reset")


def test_only_the_first_call_waits_and_is_logged_and_counting_goes_on_afterwards(away, caplog):
    limit = Limit("x", "2/h", unavailable="allow")
    limit.take()
    attempts = away.takes
    assert passes(limit, 100) == 100
    assert away.takes == attempts
    assert passes(Limit("on another shard", "2/h", unavailable="allow"), 5) == 2
    assert "101 uncounted" in health.check().reasons[0]
    away.away = set()
    wait_until(lambda: not limit.take().unavailable, "the limit to count again", PATIENCE)
    assert passes(limit, 5) == 1
    assert health.check().state is health.State.READY
    (line,) = logged(caplog, "limit_unavailable")
    assert "'x' cannot count calls, and allows every call" in line
    assert len(logged(caplog, "limit_recovered")) == 1


def test_second_outage_delays_only_one_call_too_and_is_reported_for_a_while(away, monkeypatch):
    limit = Limit("x", "9/h")
    limit.take()
    away.away = set()
    wait_until(limit.take, "the limit to count again", PATIENCE)
    away.away = {"x"}
    limit.take()
    attempts = away.takes
    assert (passes(limit, 5), away.takes) == (0, attempts)
    monkeypatch.setattr("dref_django.limits.outages.STABLE", -1)
    assert outages_of(away).trouble() == ""


def test_wait_outlasts_an_outage_or_names_it(away, monkeypatch):
    monkeypatch.setattr("dref_django.limits.limit.ASK_AGAIN", 0.01)
    with pytest.raises(LimitTimeout, match="cannot be reached"):
        Limit("x", "1/m").wait(timeout=0)
    away.away = set()
    assert Limit("x", "1/m").wait(timeout=PATIENCE) == Verdict(True, 0)


def test_a_lost_reply_is_not_sent_again_and_concerns_only_its_call(request, redis_server):
    server, limit = urlsplit(redis_server.url), Limit("x", "5/h")
    with TcpProxy(server.hostname, server.port) as proxy:
        with installed(make("redis", request, options={"URL": proxy.through(redis_server.url)}, timeout=FOR_EVER)):
            assert limit.take().remaining == 4
            proxy.drop_replies(matching=entry_name("x", None)[:-2].encode())
            assert limit.take() == Verdict(False, 0, 1.0, unavailable=True)
            assert limit.take() == Verdict(True, 2)


def test_a_back_end_without_the_command_is_reported_only_if_a_limit_needs_it():
    with installed(Older(Params())):
        assert (health.check().state, check_support()) == (health.State.READY, [])
        limit = Limit("x", "1/m")
        found = health.check()
        assert found.state is health.State.DEGRADED
        assert "lacks the command Take" in found.reasons[0]
        assert [each.id for each in check_support()] == ["dref.W143"]
        assert limit.take().unavailable


def test_an_unknown_alias_is_an_error_of_the_checks():
    limit, _known = Limit("x", "1/m", using="fats"), Limit("y", "1/m")
    (message,) = [each for each in run_checks(tags=["dref"]) if each.id == "dref.E141"]
    assert repr(limit) in message.msg


@pytest.mark.usefixtures("away")
def test_metrics_count_each_outcome_under_a_bounded_number_of_names(monkeypatch):
    monkeypatch.setattr(metrics, "MOST_LIMITS", 2)
    metrics.enable(registry := CollectorRegistry())
    try:
        for name in ("x", "login", "third", "fourth"):
            passes(Limit(name, "1/h"), 3, "ada")
        samples = [each for family in registry.collect() for each in family.samples]
    finally:
        metrics.disable()
    assert {tuple(each.labels.values()): each.value for each in samples if each.name == "dref_limit_calls_total"} == {
        ("default", "x", "unavailable"): 3,
        ("default", "login", "passed"): 1,
        ("default", "login", "refused"): 2,
        ("default", "other", "passed"): 2,
        ("default", "other", "refused"): 4,
    }
