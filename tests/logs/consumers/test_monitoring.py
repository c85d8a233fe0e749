"""Health and metrics show a consumer that is behind, failing, stuck, stopped or not run."""

import pytest
from prometheus_client import CollectorRegistry

from dref_django import Log
from dref_django.core.concurrency import supervisor
from dref_django.logs.consumers import operations, registry
from dref_django.logs.consumers.testing import consume
from dref_django.logs.log import undeclared
from dref_django.monitoring import health, metrics, probes
from dref_django.monitoring.health import State
from tests.logs.conftest import filled
from tests.logs.consumers.conftest import billing, deploy, host, state, until
from tests.management.conftest import _patient_doctor, dref  # noqa: F401
from tests.support.kinds import installed, make
from tests.support.probes import patient_probes  # noqa: F401


@pytest.fixture(autouse=True)
def _own_failures(monkeypatch):
    """Background work of earlier tests may have failed within the last minute."""
    monkeypatch.setattr(supervisor, "_failures", {})


def shown():
    found = health.check()
    return found.state, " | ".join(found.reasons)


class TestHealth:
    def test_lag_beyond_the_grace_is_late(self, orders, clock):
        bill = billing(filled(orders, [1, 2]), grace=30)
        clock.advance(30)
        assert shown() == (State.READY, "")
        clock.advance(1)
        assert shown() == (State.LATE, "consumer 'orders:billing' is 2 events and 31 s behind")
        consume(bill)
        assert shown() == (State.READY, "")

    def test_a_new_consumer_that_starts_at_the_end_is_not_behind(self, orders, clock):
        billing(filled(orders, [1]), start="newest")
        clock.advance(61)
        assert shown() == (State.READY, "")

    def test_a_failing_event_is_late_and_one_that_is_set_aside_needs_an_operator(self, orders, clock):
        consume(billing(filled(orders, [1]), bad=[1]), raise_errors=False)
        assert shown() == (
            State.LATE,
            "consumer 'orders:billing' has failed once at event 1 (RuntimeError: cannot bill 1)",
        )
        operations.skip(orders, "billing")
        assert shown() == (State.DEGRADED, "consumer 'orders:billing' has dead-lettered 1 event")
        assert "dref.W077" in dref("doctor").out
        operations.discard(orders, "billing")
        assert shown() == (State.READY, "")

    def test_a_handler_beyond_its_time_limit_is_late(self, orders, clock):
        seen = []

        @filled(orders, [1]).consumer("billing", time_limit=5)
        def bill(event):
            assert not state(orders).is_stuck
            clock.advance(6)
            seen.extend(shown())

        consume(bill)
        assert (seen[0], "is stuck at event 1" in seen[1]) == (State.LATE, True)

    def test_a_gap_shows_before_any_host_has_met_it(self, clock):
        log = Log("orders", keep=1)
        consume(billing(log))
        filled(log, [1, 2])
        assert (shown()[0], "has missed 1 event" in shown()[1]) == (State.LATE, True)

    def test_a_rename_without_the_former_name_is_late(self, orders, clock):
        consume(billing(orders, name="invoices"))
        deploy()
        billing(orders)
        assert (shown()[0], "formerly='invoices'" in shown()[1]) == (State.LATE, True)

    def test_events_that_a_renamed_log_has_left_behind_need_an_operator(self, clock):
        former = undeclared("purchases")
        consume(billing(filled(former, [1])))
        former.append(2)
        deploy()
        consume(billing(Log("orders")))
        assert shown() == (State.READY, "")  # the release before may still be at work
        clock.advance(61)
        state, reason = shown()
        assert state == State.DEGRADED
        assert reason.startswith("consumer 'purchases:billing' has left 1 event unhandled, and is not declared.")
        operations.forget(former, "billing")
        assert shown() == (State.READY, "")
        assert registry.names("default") == ["orders"]

    def test_many_problems_are_counted(self, orders, clock):
        for number in range(7):
            billing(orders, name=f"c{number}")
        orders.append(1)
        clock.advance(61)
        assert health.check().reasons[probes.NAMED :] == ("and 2 more consumer problems",)

    def test_nobody_consuming_is_late(self, orders, request):
        billing(orders)
        with installed(make("redis", request)) as backend:
            assert shown() == (State.LATE, "no host runs `manage.py dref consume` for orders:billing")
            with host():
                until(lambda: state(orders).holder is not None)
                assert {each.state for each in probes.run(backend, backend.params.timeout)} <= {State.STALE}


class TestMetrics:
    @pytest.fixture
    def value(self):
        registry = CollectorRegistry()
        metrics.enable(registry)
        yield lambda name, **labels: registry.get_sample_value(f"dref_{name}", {"alias": "default", **labels})
        metrics.disable()

    def test_each_appended_event_counts_once(self, clock, value):
        log = filled(Log("orders"), ["x" * 3000] * 9)  # several pages
        log.clear()
        log.trim()
        assert value("events_appended_total") == 9

    def test_a_consumer_has_its_lag_and_its_failures(self, orders, clock, value):
        bill = billing(filled(orders, [1, 2, 3, 4]), bad=[1, 3], tries=2)
        for _ in range(2):
            consume(bill, raise_errors=False)
            clock.advance(5)
        wanted = {"lag_events": 2, "lag_seconds": 10, "tries": 1, "failures_total": 3, "set_aside": 1}
        wanted |= {"stopped": 0, "running": 0}
        assert {name: value(f"consumer_{name}", log="orders", consumer="billing") for name in wanted} == wanted
