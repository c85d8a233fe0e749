"""Consumers on threads, and `manage.py dref consume`: elections, time limits, draining and stopping."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from types import SimpleNamespace

import pytest
from asgiref.sync import sync_to_async

from dref_django import Log
from dref_django.backends import get_backend
from dref_django.core.commands import Delete, Write
from dref_django.locks.inspection import break_lock
from dref_django.logs.consumers import operations, worker
from dref_django.logs.consumers.checkpoints import checkpoint_name
from dref_django.logs.consumers.declared import consumers, election_of
from dref_django.logs.consumers.runner import StepOutcome, StepResult
from dref_django.logs.consumers.testing import consume
from dref_django.logs.consumers.worker import ConsumerWorker, ConsumerWorkers
from dref_django.management.dref import consume as command
from tests.logs.conftest import filled
from tests.logs.consumers.conftest import Handler, billing, deploy, host, reported, state, until
from tests.management.conftest import dref
from tests.support.patience import FOR_EVER, PATIENCE


def test_one_host_consumes_and_the_next_goes_on_after_it(every_backend, orders):
    first, second = billing(filled(orders, [1, 2])), Handler()
    with host() as leaving:
        until(lambda: first.handled == [1, 2])
        with host([replace(consumers()[0], handler=second)]):
            orders.append(3)
            until(lambda: first.handled == [1, 2, 3])
            assert state(orders).holder is not None
            leaving.stop()
            until(lambda: not leaving.busy)
            filled(orders, [4, 5])
            until(lambda: second.handled == [4, 5])
    assert (state(orders).holder, state(orders).lag, state(orders).failures) == (None, 0, 0)


@pytest.mark.usefixtures("dref_isolated")
class TestWorkers:
    def test_a_notification_wakes_it(self, orders, monkeypatch):
        monkeypatch.setattr(worker, "POLL", FOR_EVER)
        bill = billing(orders)
        with host():
            for count in (1, 2, 3):
                orders.append(count)
                until(lambda count=count: len(bill.handled) == count)

    def test_it_polls_when_notifications_are_lost(self, orders, monkeypatch):
        monkeypatch.setattr("dref_django.backends.memory.MemoryFeed.publish", lambda *_: None)
        bill = billing(orders)
        with host():
            for count in (1, 2, 3):
                orders.append(count)
                until(lambda count=count: len(bill.handled) == count)

    def test_a_holder_whose_lease_was_broken_gives_way(self, orders):
        entered, go_on, second = threading.Event(), threading.Event(), Handler()
        filled(orders, [1, 2]).consumer("billing", backoff=0.001)(lambda event: (entered.set(), go_on.wait(PATIENCE)))
        with host() as first:
            assert entered.wait(PATIENCE)
            break_lock("dref.consumer:orders:billing", kind="election")
            with host([replace(consumers()[0], handler=second)]):
                until(lambda: state(orders).lag == 0)
                go_on.set()
                first.stop()
                until(lambda: not first.busy)
        assert (second.handled, state(orders).position.number) == ([1, 2], 2)

    def test_a_renamed_consumer_waits_for_the_release_before(self, orders):
        old = billing(filled(orders, [1]), name="invoices")
        with host() as before:
            until(lambda: old.handled == [1])
            deploy()
            new = billing(orders, formerly="invoices")
            with host():
                orders.append(2)
                until(lambda: old.handled == [1, 2])
                before.stop()
                until(lambda: not before.busy)
                orders.append(3)
                until(lambda: new.handled == [3])

    def test_a_renamed_consumer_that_has_lost_one_election_gives_up_the_other(self, clock, orders):
        entered = threading.Event()
        go_on = threading.Event()
        second = Handler()

        @filled(orders, [1]).consumer("billing", formerly="invoices", backoff=0.001, time_limit=None)
        def bill(event):
            entered.set()
            go_on.wait(PATIENCE)

        with host() as first:
            assert entered.wait(PATIENCE)
            break_lock("dref.consumer:orders:billing", kind="election")
            with host([replace(consumers()[0], handler=second)]):
                until(election_of(orders, "billing").leader)
                clock.advance(FOR_EVER / 2)  # the next renewal finds out
                until(lambda: not first.workers[0]._elections[0].is_leader)
                go_on.set()
                orders.append(2)
                until(lambda: 2 in second.handled)

    def test_stopping_waits_for_the_handler_that_is_running(self, orders):
        @filled(orders, [1]).consumer("billing")
        def bill(event):
            workers.stop()
            has_returned.wait(0.1)  # in vain, unless `run` returns too early

        has_returned, workers = threading.Event(), ConsumerWorkers(consumers(), stop_within=PATIENCE)
        workers.run()
        is_busy = bool(workers.busy)
        has_returned.set()
        assert not is_busy

    @pytest.mark.parametrize("outcome", [StepOutcome.IDLE, StepOutcome.WAITING, StepOutcome.STOPPED])
    def test_it_pauses_when_it_can_do_nothing(self, orders, outcome):
        billing(orders)
        own, pauses = ConsumerWorker(consumers()[0]), []
        own._wakes = own._stopping = SimpleNamespace(wait=pauses.append, is_set=lambda: False)
        own._pause(StepResult(outcome))
        assert pauses == [worker.POLL]

    def test_it_outlasts_an_error_of_the_backend(self, orders, caplog):
        bill = billing(filled(orders, [1]))
        get_backend().execute([Write(checkpoint_name("orders", "billing"), b"\xc1")])
        with host():
            until(lambda: "damaged" in caplog.text)
            operations.seek(orders, "billing", "oldest")
            until(lambda: bill.handled == [1])

    def test_it_goes_on_after_the_backend_has_lost_its_checkpoint(self, orders):
        bill = billing(filled(orders, [1]))
        with host():
            until(lambda: state(orders).lag == 0)
            get_backend().execute([Delete(checkpoint_name("orders", "billing"))])
            orders.append(2)
            until(lambda: 2 in bill.handled)

    def test_an_operator_gets_a_running_consumer_past_an_event(self, orders):
        bill = billing(filled(orders, [1, 2]), bad=[1], backoff=FOR_EVER)
        with host():
            until(lambda: state(orders).failure is not None)
            assert operations.skip(orders, "billing")
            until(lambda: bill.handled == [2])

    @pytest.mark.parametrize("earlier", [[], [1]])
    def test_a_quiet_log_with_a_ttl_does_not_end_in_a_gap(self, clock, earlier):
        log = filled(Log("orders", ttl=10), earlier)
        bill = billing(log)
        assert dref("consume", "--drain").code == 0
        for _ in range(10):
            clock.advance(50)
            assert dref("consume", "--drain").code == 0
        log.append(2)
        assert (dref("consume", "--drain").code, bill.handled) == (0, [*earlier, 2])


@pytest.mark.usefixtures("dref_isolated")
class TestCommand:
    def test_drain_runs_the_named_consumers_to_the_end(self, orders):
        refunds = filled(Log("refunds"), [9])
        bill, mail, repay = billing(filled(orders, [1, 2])), billing(orders, name="mail"), billing(refunds)
        assert dref("consume", "orders:billing", "--drain").code == 0
        assert (bill.handled, mail.handled, repay.handled) == ([1, 2], [], [])
        assert dref("consume", "billing", "--drain").code == 0
        assert (bill.handled, mail.handled, repay.handled) == ([1, 2], [], [9])

    def test_drain_ends_though_events_keep_coming(self, orders):
        filled(orders, [1, 2]).consumer("billing")(lambda event: orders.append(0))
        assert dref("consume", "--drain").code == 0
        assert (state(orders).position.number, state(orders).running) == (2, None)

    def test_drain_waits_for_the_host_that_consumes(self, orders):
        bill = billing(filled(orders, [1]))
        with host():
            until(lambda: bill.handled == [1])
            filled(orders, range(2, 50))
            assert (dref("consume", "--drain").code, bill.handled) == (0, [*range(1, 50)])

    def test_drain_fails_if_the_host_that_consumes_keeps_failing(self, orders):
        billing(filled(orders, [1]), bad=[1], backoff=FOR_EVER)
        with host():
            until(lambda: state(orders).failure is not None)
            assert "has failed once" in dref("consume", "--drain").err
            standby = ConsumerWorker(consumers()[0])
            with ThreadPoolExecutor(1) as pool:  # it closes the database connections of its thread
                pool.submit(standby._stand_by).result()
            assert not standby.trouble, "without --drain it stays ready to take over"

    def test_drain_handles_all_requested_retries(self, orders):
        bill = billing(filled(orders, [1, 2]), bad=[1, 2], tries=1)
        consume(bill, raise_errors=False)
        bill.bad.clear()
        operations.retry(orders, "billing")
        assert (dref("consume", "--drain").code, bill.handled) == (0, [1, 2])

    @pytest.mark.parametrize("left", ["event", "retry", "gap"])
    def test_drain_on_standby_ends_early_only_at_a_gap(self, orders, left, monkeypatch):
        consume(billing(filled(orders, [1]), bad=[1], tries=1), raise_errors=False)
        if left == "retry":
            operations.retry(orders, "billing")
        else:
            orders.append(2)
        if left == "gap":
            orders.clear()
        standby = ConsumerWorker(consumers()[0], drain=True)
        monkeypatch.setattr(standby, "_campaign", lambda: None)
        with ThreadPoolExecutor(1) as pool:
            pool.submit(standby._work).result()
        assert standby._stopping.is_set() == ("--accept-gap" in standby.trouble) == (left == "gap")

    def test_drain_ends_at_an_error_of_the_backend(self, orders):
        billing(orders)
        get_backend().execute([Write(checkpoint_name("orders", "billing"), b"\xc1")])
        assert "cannot continue" in dref("consume", "--drain").err

    def test_drain_fails_at_an_event_that_nothing_sets_aside(self, orders):
        billing(filled(orders, [1, 2, 3]), bad=[2])
        mail = billing(orders, name="mail", bad=[2], tries=3, backoff=0.001)
        found = dref("consume", "--drain")
        assert found.code == 1
        assert found.err == "consumer 'orders:billing' has failed once at event 2 (RuntimeError: cannot bill 2)."
        assert mail.tried == [1, 2, 2, 2, 3]

    def test_drain_fails_at_a_gap(self, orders):
        consume(billing(filled(orders, [1])))
        filled(orders, [2]).clear()
        found = dref("consume", "--drain")
        assert (found.code, "--accept-gap orders:billing" in found.err) == (1, True)

    def test_a_mistyped_name_lists_the_known_ones(self, orders):
        assert "declare them in the logs.py of an app" in dref("consume").err
        billing(orders)
        found = dref("consume", "biling")
        assert (found.code, found.err) == (2, "The consumer 'biling' is not declared. Did you mean 'billing'?")

    def test_stored_consumers_that_nobody_declares_are_reported(self, orders, caplog):
        consume(billing(orders, name="invoices"))
        deploy()
        billing(orders, start="oldest")
        assert dref("consume", "--drain").code == 0
        (line,) = reported(caplog, "undeclared")
        assert "--forget orders:invoices" in line

    @pytest.mark.parametrize("options", [{}, {"time_limit": None}])
    def test_async_handlers_share_one_event_loop(self, orders, options):
        loops, values = set(), []

        @filled(orders, [1, 2]).consumer("billing", **options)
        async def bill(event):
            loops.add(asyncio.get_running_loop())
            await sync_to_async(values.append)(event.value)

        assert (dref("consume", "--drain").code, values, len(loops)) == (0, [1, 2], 1)

    def test_an_async_handler_that_hangs_is_cancelled(self, orders, monkeypatch):
        @filled(orders, [1]).consumer("billing", time_limit=0.05, tries=1)
        async def bill(event):
            await asyncio.Event().wait()

        monkeypatch.setattr(worker, "clock", lambda: 0.0)  # only the event loop sees the time pass
        assert dref("consume", "--drain").code == 0
        assert "time_limit of 0.05 s" in operations.set_aside(orders, "billing")[0].failure.error

    def test_an_async_handler_that_blocks_ends_the_command(self, orders, monkeypatch):
        go_on = threading.Event()
        monkeypatch.setattr(command, "_exit_soon", go_on.set)
        monkeypatch.setattr(worker, "CANCEL_WITHIN", 0)

        @filled(orders, [1]).consumer("billing", time_limit=0.05)
        async def bill(event):
            go_on.wait(PATIENCE)

        assert "is stuck" in dref("consume").err
        until(lambda: state(orders).holder is None)

    def test_a_plain_handler_that_hangs_ends_the_command(self, orders, monkeypatch, caplog):
        exits, go_on = [], threading.Event()
        monkeypatch.setattr(command, "_exit_soon", lambda: exits.append(True))

        @filled(orders, [1]).consumer("billing", time_limit=0.05)
        def bill(event):
            go_on.wait(PATIENCE)

        billing(orders, name="mail")  # it is stopped too
        found = dref("consume")
        go_on.set()
        until(lambda: state(orders).holder is None)
        assert (found.code, exits, "'orders:billing' is stuck" in found.err) == (1, [True], True)
        assert "Current stack:" in reported(caplog, "stuck")[0]
        assert (state(orders).position.number, state(orders).failure.tries) == (0, 1)
