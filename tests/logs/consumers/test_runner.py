"""What a consumer does with its events, without threads: order, retries, gaps, renames and operators."""

import sys
from dataclasses import replace

import pytest

from dref_django import InvalidValue, Log, Unavailable, backends
from dref_django.core.commands import Delete, Write
from dref_django.logs.consumers import dead_letters, operations
from dref_django.logs.consumers.checkpoints import Stored, checkpoint_name
from dref_django.logs.consumers.declared import consumers, election_of
from dref_django.logs.consumers.runner import ConsumerRunner, StepOutcome
from dref_django.logs.consumers.states import states
from dref_django.logs.consumers.testing import consume
from dref_django.logs.log import undeclared
from tests.logs.conftest import filled
from tests.logs.consumers.conftest import billing, deploy, reported, state
from tests.management.conftest import dref

pytestmark = pytest.mark.usefixtures("clock")


def run(runner=None, token=1):
    """Takes steps until the runner has to wait, and returns why."""
    runner = runner or ConsumerRunner(consumers()[0])
    for _ in range(1000):
        if (outcome := runner.step(token).outcome) not in (StepOutcome.HANDLED, StepOutcome.MOVED, StepOutcome.FAILED):
            return outcome
    raise AssertionError("it never waits")


def waiting(log, name="billing"):
    return [each.event.value for each in operations.set_aside(log, name)]


def die_in_handler(log, token):
    """Leaves in the backend what a process leaves that is killed in its handler."""
    backend, copies = backends.get_backend(), []

    def call(event):
        copies.append(backend.copy())

    runner = ConsumerRunner(consumers()[0], call)
    while not copies:
        if runner.step(token).outcome is StepOutcome.WAITING:
            backend.clock.advance(60)
    backends.install("default", copies[0])


def test_on_every_back_end_it_goes_on_where_it_has_stopped(every_backend, orders):
    bill = billing(filled(orders, [1, 2, 3]), bad=[2], name="billing", formerly="invoices", tries=1)
    assert consume(bill, raise_errors=False) == 2
    filled(orders, [4, 5])
    assert (state(orders).lag, waiting(orders)) == (2, [2])
    bill.bad.clear()
    assert operations.retry(orders, "billing")
    assert (consume(bill), consume(bill)) == (3, 0)
    assert bill.handled == [1, 3, 2, 4, 5]
    assert [(each.name, each.position, each.aside) for each in states(orders)] == [("billing", orders.info().last, 0)]


class TestStart:
    def test_by_default_with_the_oldest_event_that_is_kept(self):
        bill = billing(filled(Log("orders", keep=3), range(6)))
        assert run() is StepOutcome.IDLE
        assert bill.handled == [3, 4, 5]

    def test_also_in_a_log_whose_events_have_all_expired(self, clock):
        log = filled(Log("orders", ttl=10), [1, 2])
        clock.advance(11)
        bill = billing(log)
        run()
        log.append(3)
        assert (run(token=2), bill.handled) == (StepOutcome.IDLE, [3])

    def test_consume_runs_only_the_given_handler_on_its_own_backend(self, orders):
        bill, mail = billing(filled(orders, [1])), billing(orders, name="mail")
        billing(Log("orders", using="other"), name="audit")
        assert (consume(bill), mail.handled, len(states(orders))) == (1, [], 2)

    def test_newest_counts_only_the_first_time(self, orders):
        bill = billing(filled(orders, [1, 2]), start="newest")
        run()
        orders.append(3)
        run(token=2)
        assert bill.handled == [3]

    def test_events_that_an_empty_log_gets_and_loses_later_are_a_gap(self):
        log = Log("orders", keep=2)
        bill = billing(log)
        run()
        filled(log, range(5))
        assert (run(token=2), bill.tried) == (StepOutcome.STOPPED, [])

    def test_consumers_of_one_log_do_not_hold_each_other_up(self, orders):
        bill, mail = billing(filled(orders, [1, 2]), bad=[1]), billing(orders, name="mail")
        assert consume(orders, raise_errors=False) == 2
        assert (bill.handled, mail.handled) == ([], [1, 2])


class TestFailures:
    def test_pauses_double_up_to_a_minute(self, orders, clock):
        bill = billing(filled(orders, [1, 2]), bad=[1])
        run()
        for tries, pause in enumerate([1, 2, 4, 8, 16, 32, 60, 60], 1):
            clock.advance(pause - 0.01)
            assert (run(token=tries), len(bill.tried)) == (StepOutcome.WAITING, tries)
            clock.advance(0.01)
            run(token=tries)
        bill.bad.clear()
        clock.advance(60)
        assert (run(), bill.handled) == (StepOutcome.IDLE, [1, 2])
        assert (state(orders).failure, state(orders).failures) == (None, 9)

    @pytest.mark.parametrize(("backoff", "longest"), [(1, 60), (600, 600)])
    def test_the_pause_stays_the_same_after_days_of_failures(self, orders, backoff, longest):
        billing(orders, backoff=backoff)
        assert consumers()[0].pause_after(5000) == longest

    def test_a_failure_is_logged_and_shown(self, orders, caplog):
        billing(filled(orders, [1, 2, 3]), bad=[2])
        run()
        failure = state(orders).failure
        assert (failure.position.number, failure.tries, failure.error) == (2, 1, "RuntimeError: cannot bill 2")
        assert reported(caplog, "failed") == [
            "dref: consumer 'orders:billing' has failed at event 2, attempt 1: RuntimeError: cannot bill 2"
        ]
        assert caplog.records[-1].exc_info

    def test_sys_exit_in_a_handler_is_a_failure(self, orders):
        filled(orders, [1]).consumer("billing")(lambda event: sys.exit(3))
        assert (run(), state(orders).failure.error) == (StepOutcome.WAITING, "SystemExit: 3")

    def test_after_its_tries_an_event_is_set_aside(self, orders, clock, caplog):
        bill = billing(filled(orders, [1, 2, 3]), bad=[2], tries=2)
        run()
        clock.advance(1)
        assert (run(), bill.tried) == (StepOutcome.IDLE, [1, 2, 2, 3])
        (found,) = operations.set_aside(orders, "billing")
        original = orders.read()[1]
        assert (found.event.value, found.event.position, found.event.when) == (2, original.position, original.when)
        assert (found.failure.tries, found.failure.error) == (2, "RuntimeError: cannot bill 2")
        assert len(reported(caplog, "set_aside")) == 1

    def test_an_event_that_does_not_decode_is_kept_whole(self, orders):
        undeclared("orders").append("text")
        bill = billing(filled(orders, [2]), tries=1)
        assert (run(), bill.handled) == (StepOutcome.IDLE, [2])
        assert "InvalidValue" in operations.set_aside(orders, "billing")[0].failure.error
        deploy()
        mended = billing(Log("orders", type=int | str))
        operations.retry(orders, "billing")
        assert (run(), mended.handled) == (StepOutcome.IDLE, ["text"])

    def test_an_event_that_kills_its_process_is_set_aside(self, orders, caplog):
        bill = billing(filled(orders, [1, 2]), tries=2)
        die_in_handler(orders, token=1)
        die_in_handler(orders, token=2)
        assert (run(token=3), bill.handled, waiting(orders)) == (StepOutcome.IDLE, [2], [1])
        assert ["its process has ended" in line for line in reported(caplog, "failed")] == [True, True]

    def test_a_holder_that_is_idle_or_leaves_blames_no_event(self, orders):
        bill = billing(filled(orders, [1]), tries=1)
        run(token=1)
        filled(orders, [2, 3])
        second = ConsumerRunner(consumers()[0])
        assert second.step(2).outcome is StepOutcome.HANDLED
        second.leave()
        run(token=3)
        assert (bill.handled, state(orders).failures) == ([1, 2, 3], 0)

    def test_an_outage_after_the_handler_neither_repeats_nor_blames_the_event(self, orders, monkeypatch):
        bill = billing(filled(orders, [1, 2]), tries=1)

        def away(*_):
            raise Unavailable("away")

        def call(event):
            bill(event)
            if event.value == 1:
                outage.setattr(backends.get_backend(), "send", away)

        runner = ConsumerRunner(consumers()[0], call)
        with monkeypatch.context() as outage, pytest.raises(Unavailable):
            run(runner)
        assert (run(runner, token=2), bill.tried, state(orders).failures) == (StepOutcome.IDLE, [1, 2], 0)

    def test_a_full_second_log_holds_the_consumer_up_and_loses_nothing(self, orders, monkeypatch, clock, caplog):
        monkeypatch.setattr(dead_letters, "KEEP", 3)
        billing(filled(orders, range(6)), bad=range(6), tries=1)
        assert (run(), waiting(orders)) == (StepOutcome.WAITING, [0, 1, 2])
        clock.advance(1)
        run()
        assert any("--discard orders:billing" in line for line in reported(caplog, "failed"))
        operations.discard(orders, "billing")
        assert (run(), waiting(orders)) == (StepOutcome.IDLE, [3, 4, 5])

    def test_the_longest_names_have_a_second_log(self):
        log = filled(Log("o" * 100), [1])
        billing(log, bad=[1], name="b" * 60, tries=1)
        run()
        assert (waiting(log, "b" * 60), states(log)[0].holder) == ([1], None)


class TestHolders:
    def test_a_deposed_holder_cannot_move_the_checkpoint(self, orders, clock):
        bill = billing(filled(orders, [1, 2, 3]), bad=[1])
        old = ConsumerRunner(consumers()[0], lambda event: run(token=2))
        assert run(old) is StepOutcome.DEPOSED
        old.leave()
        assert (state(orders).position.number, state(orders).failure.tries) == (0, 1)
        bill.bad.clear()
        clock.advance(1)
        assert (run(token=2), bill.handled) == (StepOutcome.IDLE, [1, 2, 3])

    def test_a_deposed_holder_that_leaves_does_not_make_its_successor_repeat_an_event(self, orders):
        bill, old = billing(orders), ConsumerRunner(consumers()[0])
        run(old)
        orders.append(1)
        new = ConsumerRunner(consumers()[0], lambda event: (bill(event), old.look(), old.leave()))
        assert (run(new, token=2), bill.handled) == (StepOutcome.IDLE, [1])

    def test_a_checkpoint_of_a_later_format_is_not_used(self, orders):
        consume(billing(orders))
        Stored(orders, ["billing"]).change(lambda now: replace(now, format=2))
        assert "newer release" in state(orders).stopped

    def test_a_lost_checkpoint_is_stored_again(self, orders, caplog):
        bill = billing(filled(orders, [1]), start="oldest")
        runner = ConsumerRunner(consumers()[0])
        run(runner)
        backends.get_backend().execute([Delete(checkpoint_name("orders", "billing"))])
        orders.append(2)
        assert (run(runner), run(runner, token=2), bill.handled) == (StepOutcome.DEPOSED, StepOutcome.IDLE, [1, 2])
        assert reported(caplog, "restored")

    def test_a_damaged_checkpoint_stops_it_until_a_seek(self, orders):
        bill = billing(filled(orders, [1, 2]))
        backends.get_backend().execute([Write(checkpoint_name("orders", "billing"), b"\xc1")])
        with pytest.raises(InvalidValue, match="--seek orders:billing"):
            run()
        assert "damaged" in state(orders).stopped
        assert operations.seek(orders, "billing", orders.read()[0].position)
        assert (run(), bill.handled) == (StepOutcome.IDLE, [2])


class TestGaps:
    def test_it_stops_and_says_so_until_the_gap_is_accepted(self, caplog):
        log = filled(Log("orders", keep=3), [1])
        bill, runner = billing(log), ConsumerRunner(consumers()[0])
        run(runner)
        assert not operations.accept_gap(log, "billing")
        filled(log, range(2, 8))
        assert (run(runner), run(runner), bill.handled) == (StepOutcome.STOPPED, StepOutcome.STOPPED, [1])
        assert reported(caplog, "stopped") == [f"dref: {state(log).stopped}"]
        assert "after event 1: it has missed 3 events" in state(log).stopped
        assert operations.accept_gap(log, "billing")
        assert not state(log).stopped
        log.append(8)  # a busy log is trimmed further meanwhile
        assert (run(runner), bill.handled) == (StepOutcome.IDLE, [1, 6, 7, 8])
        assert "1 event more" in reported(caplog, "changed")[-1]
        filled(log, range(9, 20))
        assert run(runner) is StepOutcome.STOPPED

    @pytest.mark.parametrize("loss", [Log.clear, Log.delete])
    def test_a_log_that_was_emptied_is_a_gap(self, orders, loss):
        bill = billing(filled(orders, [1, 2]))
        run()
        loss(filled(orders, [3]))
        filled(orders, [4, 5, 6])
        assert run() is StepOutcome.STOPPED
        operations.accept_gap(orders, "billing")
        assert (run(), bill.handled) == (StepOutcome.IDLE, [1, 2, 4, 5, 6])

    def test_a_log_that_has_come_and_gone_is_a_gap(self, clock):
        log = Log("orders", ttl=10)
        billing(log)
        assert run() is StepOutcome.IDLE
        log.append(1)
        clock.advance(1000)
        assert run() is StepOutcome.STOPPED
        operations.accept_gap(log, "billing")
        assert run() is StepOutcome.IDLE

    def test_a_failing_event_that_is_trimmed_becomes_a_gap(self, clock):
        log = filled(Log("orders", ttl=10), [1])
        billing(log, bad=[1])
        run()
        clock.advance(11)
        assert run() is StepOutcome.STOPPED
        with pytest.raises(ValueError, match="accept the gap"):
            operations.skip(log, "billing")


class TestBackEndThatWasSetBack:
    @pytest.fixture
    def bill(self, orders):
        return billing(filled(orders, [1, 2]))

    @pytest.fixture
    def runner(self, bill):
        runner = ConsumerRunner(consumers()[0])
        run(runner)
        return runner

    @pytest.mark.parametrize("token", [1, 2], ids=["in its term", "elected again"])
    def test_a_consumer_that_has_seen_more_stops_until_the_gap_is_accepted(self, orders, bill, runner, token, caplog):
        snapshot = backends.get_backend().copy()
        filled(orders, [3, 4])
        run(runner)
        backends.install("default", snapshot)
        filled(orders, [5, 6, 7])
        assert (run(runner, token), run(token=3), bill.handled) == (
            StepOutcome.STOPPED,
            StepOutcome.STOPPED,
            [1, 2, 3, 4],
        )
        assert reported(caplog, "stopped")[0] == f"dref: {state(orders).stopped}"
        assert "the backend was reverted to older data" in state(orders).stopped
        assert (state(orders).stopped.endswith("continue with event 3"), state(orders).lag) == (True, 3)
        assert operations.accept_gap(orders, "billing")
        assert (run(runner, token=4), bill.handled) == (StepOutcome.IDLE, [1, 2, 3, 4, 5, 6, 7])

    def test_events_that_it_has_read_and_not_yet_handled_count(self, orders, bill, runner):
        filled(orders, [3, 4])
        snapshot = backends.get_backend().copy()
        orders.append(5)
        assert runner.step(1).outcome is StepOutcome.HANDLED
        backends.install("default", snapshot)
        assert run(runner) is StepOutcome.STOPPED
        operations.accept_gap(orders, "billing")
        assert (run(runner), bill.handled[-2:]) == (StepOutcome.IDLE, [3, 4])

    def test_it_stops_also_if_the_older_checkpoint_has_a_try(self, orders, runner):
        filled(orders, [3, 4])
        runner.step(1)
        snapshot = backends.get_backend().copy()
        run(runner)
        filled(orders, [5, 6])
        runner.step(1)
        backends.install("default", snapshot)
        assert run(runner) is StepOutcome.STOPPED

    def test_a_host_on_standby_that_has_seen_more_stops_when_it_is_elected(self, orders, runner):
        snapshot, standby = backends.get_backend().copy(), ConsumerRunner(consumers()[0])
        orders.append(3)
        run(runner)
        standby.look()
        backends.install("default", snapshot)
        assert run(standby, token=2) is StepOutcome.STOPPED

    def test_it_goes_back_if_no_event_is_lost(self, orders, bill, runner):
        """On postgres the rows of those events are gone with the checkpoint."""
        filled(orders, [3, 4])
        snapshot = backends.get_backend().copy()
        run(runner)
        backends.install("default", snapshot)
        assert (run(runner), bill.handled) == (StepOutcome.IDLE, [1, 2, 3, 4, 3, 4])

    def test_a_restore_takes_it_back_without_a_stop(self, orders, bill, runner, clock, tmp_path):
        assert dref("backup", str(tmp_path / "file")).code == 0
        filled(orders, [3, 4])
        run(runner)
        clock.advance(60)  # a restore waits until the backend's clock has passed that of the file
        assert dref("restore", str(tmp_path / "file"), "--replace").code == 0
        orders.append(5)
        assert (run(runner), bill.handled) == (StepOutcome.IDLE, [1, 2, 3, 4, 5])


class TestRenames:
    def test_without_its_former_name_it_does_not_start(self, orders):
        consume(billing(filled(orders, [1]), name="invoices"))
        deploy()
        bill = billing(orders)
        assert (run(), bill.tried) == (StepOutcome.STOPPED, [])
        assert "formerly='invoices'" in state(orders).stopped
        assert [(each.name, each.declared) for each in states(orders)] == [("billing", True), ("invoices", False)]
        assert operations.forget(orders, "invoices")
        assert (run(), bill.tried) == (StepOutcome.IDLE, [1])

    def test_a_new_one_starts_beside_others_when_it_says_where(self, orders):
        consume(billing(filled(orders, [1]), name="invoices"))
        deploy()
        bill = billing(orders, start="oldest")
        assert (run(), bill.tried) == (StepOutcome.IDLE, [1])

    def test_releases_take_turns_and_share_what_was_set_aside(self, orders):
        handled = []
        for value, options in enumerate([{"name": "invoices"}, {"formerly": "invoices"}] * 2):
            deploy()
            bill = billing(filled(orders, [value]), bad=[0], tries=1, **options)
            run()
            handled += bill.handled
        assert (handled, len(states(orders))) == ([1, 2, 3], 1)
        with pytest.raises(ValueError, match="still declared"):
            operations.forget(orders, "invoices")
        deploy()
        billing(orders)
        assert operations.forget(orders, "invoices")
        assert waiting(orders) == [0]


class TestOperators:
    def test_skip_takes_only_the_failing_event_and_needs_no_declaration(self, orders):
        bill, runner = billing(filled(orders, [1, 2, 3]), bad=[2]), ConsumerRunner(consumers()[0])
        first, second, _ = (each.position for each in orders.read())
        assert not operations.skip(orders, "billing")
        run(runner)
        deploy()
        assert not operations.skip(undeclared("orders"), "billing", first)
        assert operations.skip(undeclared("orders"), "billing", str(second))
        assert not operations.skip(undeclared("orders"), "billing")
        assert (run(runner), bill.handled, waiting(orders)) == (StepOutcome.IDLE, [1, 3], [2])

    def test_a_skip_that_loses_the_race_sets_nothing_aside(self, orders):
        bill = billing(filled(orders, [1]), bad=[1])
        run()
        operator = Stored(orders, ["billing"])
        seen = operator.read()
        bill.bad.clear()
        consume(bill)
        assert not dead_letters.put(operator, seen, orders.read()[0], seen.failure)
        assert (waiting(orders), operations.retry(orders, "billing")) == ([], False)

    def test_a_seek_is_not_undone_by_the_handler_that_is_running(self, orders):
        bill = billing(filled(orders, [1, 2, 3]))
        run(ConsumerRunner(consumers()[0], lambda event: (bill(event), operations.seek(orders, "billing", "newest"))))
        assert (bill.handled, state(orders).lag) == ([1], 0)
        assert operations.seek(orders, "billing", "oldest")
        assert (run(), bill.handled) == (StepOutcome.IDLE, [1, 1, 2, 3])

    def test_a_seek_just_before_the_handler_is_called_prevents_that(self, orders, monkeypatch):
        bill = billing(orders)
        run(runner := ConsumerRunner(consumers()[0]))
        orders.append(1)
        new_try = runner._new_try

        def overtaken(*arguments):
            operations.seek(orders, "billing", "newest")
            return new_try(*arguments)

        monkeypatch.setattr(runner, "_new_try", overtaken)
        assert (run(runner), bill.tried) == (StepOutcome.IDLE, [])

    def test_a_handler_that_fails_after_a_seek_blames_no_event(self, orders):
        billing(filled(orders, [1]))
        run(ConsumerRunner(consumers()[0], lambda event: operations.seek(orders, "billing", "newest") / 0))
        assert state(orders).failure is None

    def test_seek_keeps_dead_letters_and_accept_gap_skips_no_event_that_is_there(self, orders):
        billing(filled(orders, [1]), bad=[1], tries=1)
        run()
        filled(orders, [2, 3])
        assert operations.seek(orders, "billing", orders.read()[1].position)
        assert not operations.accept_gap(orders, "billing")
        assert (waiting(orders), state(orders).lag) == ([1], 1)

    def test_seek_refuses_what_it_could_not_go_on_from(self):
        log = Log("orders", keep=1)
        trimmed = log.append(0)
        billing(filled(log, [1, 2]))
        for wrong in (trimmed, Log("other").append(1), "end"):
            with pytest.raises(ValueError, match=r"does not have|another log|not a position"):
                operations.seek(log, "billing", wrong)

    def test_retry_tries_each_event_once_and_discard_gives_it_up(self, orders):
        bill = billing(filled(orders, [1, 2, 3]), bad=[1, 2, 3], tries=1)
        run()
        one, two, _ = (each.position for each in orders.read())
        bill.bad, bill.tried = {1}, []
        assert operations.retry(orders, "billing", [one, two])
        assert (run(), bill.tried, waiting(orders), state(orders).failure) == (StepOutcome.IDLE, [1, 2], [1, 3], None)
        assert operations.discard(orders, "billing", [one])
        assert not operations.discard(orders, "billing", [one])
        assert waiting(orders) == [3]

    def test_a_retry_that_is_asked_for_during_an_event_does_not_repeat_that(self, orders):
        bill = billing(filled(orders, [1]), bad=[1], tries=1)
        run()
        bill.bad.clear()
        filled(orders, [2, 3])
        run(ConsumerRunner(consumers()[0], lambda event: (bill(event), operations.retry(orders, "billing"))))
        assert bill.handled == [2, 1, 3]

    def test_a_retry_is_not_taken_for_the_event_that_was_next(self, orders):
        bill, runner = billing(filled(orders, [1]), bad=[1], tries=1), ConsumerRunner(consumers()[0])
        run(runner)
        bill.bad.clear()
        filled(orders, [2, 3])
        runner.step(1)
        operations.retry(orders, "billing")
        runner.look()  # as after a lost reply
        assert (run(runner), bill.handled, state(orders).lag) == (StepOutcome.IDLE, [2, 1, 3], 0)

    @pytest.mark.parametrize("options", [{}, {"formerly": "invoices"}])
    def test_a_discard_during_an_event_does_not_repeat_that(self, orders, options):
        bill = billing(filled(orders, [1]), bad=[1], tries=1, **options)
        run()
        orders.append(2)
        runner = ConsumerRunner(consumers()[0], lambda event: (bill(event), operations.discard(orders, "billing")))
        assert (run(runner), bill.handled, waiting(orders)) == (StepOutcome.IDLE, [2], [])

    def test_a_running_retry_is_no_problem_and_cannot_be_skipped(self, orders):
        billing(filled(orders, [1]), bad=[1], tries=1)
        run()
        operations.retry(orders, "billing")
        found = []

        def call(event):
            found.append((state(orders).problems, operations.skip(orders, "billing")))

        run(ConsumerRunner(consumers()[0], call))
        assert found == [([], False)]

    def test_a_second_log_that_was_cleared_is_reported(self, orders, caplog):
        billing(filled(orders, [1]), bad=[1], tries=1)
        run()
        undeclared("orders:billing:aside").clear()
        operations.retry(orders, "billing")
        assert (run(), state(orders).aside) == (StepOutcome.IDLE, 0)
        assert "no longer has it" in reported(caplog, "failed")[-1]

    def test_forget_refuses_while_events_are_set_aside(self, orders):
        consume(billing(filled(orders, [1]), bad=[1], tries=1), raise_errors=False)
        deploy()
        with pytest.raises(ValueError, match="discard them first"):
            operations.forget(orders, "billing")
        operations.discard(orders, "billing")
        assert operations.forget(orders, "billing")
        assert (states(orders), undeclared("orders:billing:aside").read()) == ([], [])

    def test_forget_refuses_beside_another_consumer_too_and_while_it_runs(self, orders):
        consume(billing(filled(orders, [1]), name="mail"))
        consume(billing(orders, bad=[1], tries=1), raise_errors=False)
        deploy()
        with pytest.raises(ValueError, match="discard them first"):
            operations.forget(orders, "billing")
        election = election_of(orders, "mail")
        election.campaign(0)
        with pytest.raises(ValueError, match="still running"):
            operations.forget(orders, "mail")
        election.resign()

    def test_forget_deletes_nothing_if_the_consumer_has_worked_meanwhile(self, orders, monkeypatch):
        consume(billing(filled(orders, [1]), bad=[2], tries=1))
        runner, delete = ConsumerRunner(consumers()[0]), Stored.delete
        deploy()

        def work_and_delete(stored):
            orders.append(2)
            run(runner)
            return delete(stored)

        monkeypatch.setattr(Stored, "delete", work_and_delete)
        assert (operations.forget(orders, "billing"), waiting(orders)) == (False, [2])

    def test_a_mistyped_name_lists_the_known_ones(self, orders):
        billing(orders)
        with pytest.raises(LookupError, match="no consumer 'biling'; it has billing"):
            operations.skip(orders, "biling")
