"""The hub during an outage or a failover: watchers learn what they have missed."""

import logging
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from dref_django import Counter, DRef, DRefError, Unavailable, watch
from dref_django.core import event_loop
from dref_django.core.commands import Notice, Patch, Read, Write
from dref_django.streams.hub import get_hub
from tests.faults.time_limits import time_limit
from tests.streams.news import changes, has_news, told
from tests.support.kinds import installed
from tests.support.patience import FOR_EVER
from tests.support.processes import wait_until
from tests.support.scripted import PATIENCE, ScriptedBackend, settle


class TestLostConnections:
    def test_change_during_an_outage_is_told_as_a_gap_and_the_rest_as_nothing(self, line: ScriptedBackend) -> None:
        changed, same = Counter("changed"), Counter("same")
        first, second = changes(changed), changes(same)
        line.cut()
        assert changed.status == "STALE"
        changed.increment()
        changed.increment()
        line.restore()
        assert told(first, 1) == [(2, True)]
        wait_until(lambda: changed.status == "READY", "READY", PATIENCE)
        same.increment()
        assert told(second, 1) == [(1, False)]

    def test_gap_that_was_not_read_yet_stays_a_gap_when_a_change_replaces_it(self, line: ScriptedBackend) -> None:
        counter = Counter("n")
        newest, each = changes(counter, every=False), changes(counter)
        line.cut()
        counter.increment()
        line.restore()
        assert told(each, 1) == [(1, True)]
        counter.increment()
        assert told(each, 1) == [(2, False)]
        assert told(newest, 1) == [(2, True)]

    def test_gap_that_replaces_an_unread_change_stays_a_gap(self, line):
        counter = Counter("n")
        newest, each = changes(counter, every=False), changes(counter)
        counter.increment()
        line.write_silently("n", 5)
        counter.increment()
        assert told(each, 2) == [(1, False), (6, True)]
        assert told(newest, 1) == [(6, True)]

    @pytest.mark.parametrize("fails_over_first", [True, False])
    def test_failover_is_not_forgotten_when_the_connection_breaks_again_at_once(self, line, fails_over_first):
        counter = Counter("n")
        counter.set(1)
        version = counter.version()
        counter.set(2)
        stream = changes(counter)
        line.set_back("n", 1, version)
        hub = get_hub(line)

        def reconnect_twice():
            hub.up("another epoch" if fails_over_first else line.epoch)
            hub.up("another epoch")

        event_loop.get_loop().call_soon_threadsafe(reconnect_twice)
        assert told(stream, 1) == [(1, True)]

    def test_leases_are_verified_after_an_outage(self, line, monkeypatch, caplog):
        verified = threading.Event()
        monkeypatch.setattr(line, "verify_leases", verified.set)
        Counter("n").peek()
        line.cut()
        line.restore()
        assert verified.is_set()
        assert "ERROR" not in caplog.text

    def test_values_that_no_page_shows_stay_cached_until_the_outage_ends(self, beating, monkeypatch):
        monkeypatch.setattr("dref_django.streams.shown_rows.FEW", 0)
        monkeypatch.setattr("dref_django.streams.shown_rows.MAX_HEARTBEATS", 1)
        hub = get_hub(beating)
        for name in ("shown", "other"):
            hub.keep_near(name).result(PATIENCE)
        beating.cut()
        hub.shown.note_shown("shown")
        reads = beating.reads
        wait_until(lambda: beating.reads > reads + 2, "two heartbeats", PATIENCE)
        assert "shown" in hub.entries
        beating.restore()
        wait_until(lambda: "shown" not in hub.entries, "the value to be released", PATIENCE)

    def test_status_stays_stale_while_only_reads_work(self, line):
        counter = Counter("n")
        with changes(counter) as stream:
            line.cut()
            counter.increment()
            get_hub(line).refresh(False)
            assert told(stream, 1) == [(1, True)]
            settle()
            assert counter.status == "STALE"

    def test_read_that_failed_once_does_not_leave_the_backend_unreachable(self, line):
        Counter("n").peek()
        hub = get_hub(line)
        for name in ("n", "new"):
            hub.give_up(name, Unavailable("too slow"))
            wait_until(lambda: not hub.is_unreachable, "the answer to another read", PATIENCE)

    def test_damaged_entry_keeps_no_other_from_being_read(self, line, monkeypatch):
        async def refuse_damaged(commands, now, timeout):
            if any(isinstance(each, Read) and each.name == "shop.damaged" for each in commands):
                raise DRefError("the entry is damaged")
            return line.send(commands, now, timeout)

        streams = [changes(Counter(name)) for name in ("shop.damaged", "shop.sound")]
        monkeypatch.setattr(line, "asend", refuse_damaged)
        line.cut()
        line.execute([Write("shop.damaged", 1), Write("shop.sound", 2)])
        line.restore()
        assert told(streams[1], 1) == [(2, True)]
        streams[0].close()
        with watch("shop.*", timeout=PATIENCE) as stream:
            assert next(stream).name == "shop.sound"

    def test_value_that_was_set_back_under_a_new_epoch_is_believed(self, line: ScriptedBackend) -> None:
        counter = Counter("n")
        counter.set(1)
        version = counter.version()
        counter.set(2)
        stream = changes(counter)
        assert counter.peek() == 2
        line.cut()
        line.set_back("n", 1, version)
        line.restore("another epoch")
        change = next(stream)
        assert (change.value, change.version, change.gap) == (1, version, True)
        assert counter.peek() == 1

    def test_notice_that_overtakes_the_first_read_of_a_new_epoch_is_not_taken_back(self, line: ScriptedBackend) -> None:
        counter = Counter("n")
        counter.set(1)
        stream = changes(counter)
        line.cut()
        line.answering.shut()
        reads = line.reads
        line.restore("another epoch")
        wait_until(lambda: line.reads > reads, "the read of the new epoch", PATIENCE)
        counter.increment()
        assert told(stream, 1) == [(2, False)]
        line.answering.open()
        wait_until(lambda: counter.status == "READY", "READY", PATIENCE)
        assert not has_news(stream)
        assert counter.peek() == 2

    def test_older_value_under_the_same_epoch_is_not(self, line: ScriptedBackend) -> None:
        counter = Counter("n")
        counter.set(1)
        version = counter.version()
        counter.set(2)
        stream = changes(counter)
        line.cut()
        line.set_back("n", 1, version)
        line.restore()
        wait_until(lambda: counter.status == "READY", "READY", PATIENCE)
        assert not has_news(stream)
        assert counter.peek() == 2

    def test_created_and_deleted_names_of_a_prefix_are_found_after_an_outage(self, line: ScriptedBackend) -> None:
        Counter("shop.old").set(1)
        Counter("shop.kept").set(5)
        with watch("shop.*", every=True, timeout=PATIENCE) as stream:
            assert {next(stream).name, next(stream).name} == {"shop.old", "shop.kept"}
            line.cut()
            Counter("shop.old").delete()
            Counter("shop.new").set(2)
            line.restore()
            found = {change.name: change for change in (next(stream), next(stream))}
        assert found["shop.new"].value == 2
        assert found["shop.old"].deleted
        assert found["shop.old"].gap

    def test_prefix_that_is_watched_during_an_outage_waits_for_its_end(self, line: ScriptedBackend) -> None:
        changes(Counter("n"))
        line.cut()
        with time_limit(0.05), pytest.raises(Unavailable, match="cannot be watched"):
            watch("shop.*", timeout=FOR_EVER).__enter__()
        line.restore()
        Counter("shop.a").set(1)
        with watch("shop.*", timeout=PATIENCE) as stream:
            assert next(stream).value == 1

    @pytest.mark.parametrize("is_listener_down", [False, True])
    def test_timeout_during_an_outage_is_not_taken_for_no_change(self, line, is_listener_down):
        with Counter("n").changes(timeout=0.01) as stream:
            next(stream)
            if is_listener_down:
                line.cut()
            else:
                line.fault = Unavailable("down")
            with pytest.raises(Unavailable):
                next(stream)

    def test_stream_without_a_timeout_opens_when_the_outage_ends(self, caplog, monkeypatch):
        monkeypatch.setattr("dref_django.streams.outages.RETRY", 0)
        with installed(ScriptedBackend(timeout=0.05)) as line, ThreadPoolExecutor(1) as pool:
            line.confirming.shut()
            with closing(Counter("n").changes()) as stream:
                first = pool.submit(next, stream)
                wait_until(lambda: first.done() or "still waiting" in caplog.text, "a failed attempt", PATIENCE)
                line.confirming.open()
                assert first.result(PATIENCE).value == 0

    def test_name_that_is_known_is_shown_during_an_outage(self, line: ScriptedBackend) -> None:
        counter = Counter("n")
        counter.set(7)
        first = changes(counter)
        line.cut()
        with counter.changes(timeout=PATIENCE) as second:
            assert next(second).value == 7
        assert not has_news(first)

    def test_changes_before_a_name_was_found_are_a_gap_for_who_wants_every_change(self, line: ScriptedBackend) -> None:
        with watch("shop.*", every=True, timeout=PATIENCE) as stream:
            line.cut()
            Counter("shop.a").set(1)
            Counter("shop.a").set(2)
            line.restore()
            change = next(stream)
            assert (change.value, change.gap) == (2, True)

    def test_lost_hint_is_found_by_the_heartbeat(self, beating: ScriptedBackend) -> None:
        counter = Counter("n")
        stream = changes(counter)
        beating.write_silently("n", 7)
        assert told(stream, 1) == [(7, True)]

    def test_lost_hint_under_a_prefix_is_found_by_the_heartbeat(self, beating: ScriptedBackend) -> None:
        Counter("shop.a").set(1)
        with watch("shop.*", timeout=PATIENCE) as stream:
            assert next(stream).value == 1
            beating.write_silently("shop.a", 7)
            beating.write_silently("shop.b", 8)
            assert {(change.name, change.value) for change in (next(stream), next(stream))} == {
                ("shop.a", 7),
                ("shop.b", 8),
            }

    def test_copy_that_is_ahead_of_the_store_heals_at_the_heartbeat(self, beating: ScriptedBackend) -> None:
        counter = Counter("n")
        counter.set(1)
        version = counter.version()
        stream = changes(counter)
        beating.deliver([Notice("n", version + 10**9, version, Patch.FULL, 7)])
        assert told(stream, 2) == [(7, False), (1, True)]
        assert counter.peek() == 1
        counter.set(2)
        assert next(stream).value == 2

    def test_versions_go_back_only_with_a_new_epoch(self, beating: ScriptedBackend) -> None:
        counter = Counter("n")
        counter.set(1)
        version = counter.version()
        counter.set(2)
        pushed = []
        reader = type("Reader", (), {"every": True, "push": lambda _, raw: pushed.append(raw), "end": lambda _: None})
        get_hub(beating).add(reader(), name="n").result(PATIENCE)
        beating.set_back("n", 1, version)
        wait_until(lambda: len(pushed) == 2, "the older value", PATIENCE)
        assert pushed[1].version == version
        assert pushed[1].epoch != pushed[0].epoch

    def test_own_write_that_a_restore_has_undone_heals_at_the_heartbeat(self, beating: ScriptedBackend) -> None:
        counter = Counter("n")
        counter.set(1)
        assert counter.peek() == 1
        get_hub(beating).note("n", counter.version() + 1, 2, None)
        wait_until(lambda: counter.peek() == 1, "the value that is stored", PATIENCE)

    def test_own_write_that_a_failover_has_lost_is_not_shown_any_more(self, line: ScriptedBackend) -> None:
        counter = Counter("n")
        counter.set(1)
        assert counter.peek() == 1
        version = counter.version()
        line.hold()
        counter.set(2)
        assert counter.peek() == 2
        line.set_back("n", 1, version)
        line.restore("another history")
        wait_until(lambda: counter.peek() == 1, "the value that is stored", PATIENCE)

    def test_one_scan_serves_a_prefix_and_the_longer_ones_under_it(self, line: ScriptedBackend) -> None:
        with watch("shop.*"), watch("shop.a*"), watch("shop.abc*"):
            settle()
            reads = line.reads
            line.cut()
            line.restore()
            wait_until(lambda: line.reads > reads, "the comparison after the outage", PATIENCE)
            settle()
            assert line.reads == reads + 1

    def test_heartbeat_without_news_does_not_make_peek_decode_again(self, beating: ScriptedBackend) -> None:
        point = DRef("point", type=tuple[int, int])
        point.set((1, 2))
        seen, reads = point.peek(), beating.reads
        wait_until(lambda: beating.reads >= reads + 2, "two heartbeats", PATIENCE)
        assert point.peek() is seen

    def test_compare_and_set_goes_by_the_stored_value(self, line: ScriptedBackend) -> None:
        ref = DRef("n", 1)
        assert ref.peek() == 1
        line.write_silently("n", 7)
        assert ref.peek() == 1
        assert not ref.compare_and_set(1, 2)
        assert ref.compare_and_set(7, 8)
        assert ref.get() == ref.peek() == 8

    def test_reads_that_fail_are_repeated(self, line: ScriptedBackend, caplog: pytest.LogCaptureFixture) -> None:
        counter = Counter("n")
        stream = changes(counter)
        line.cut()
        line.params = line.params.__class__(timeout=0.05, heartbeat=3600.0)
        line.unreachable_now = True
        counter.increment()
        with caplog.at_level(logging.INFO, logger="dref_django"):
            line.restore()
            wait_until(lambda: "cannot be read yet" in caplog.text, "a failed read", PATIENCE)
        assert counter.status == "STALE"
        line.unreachable_now = False
        assert told(stream, 1) == [(1, True)]

    def test_surprising_error_does_not_end_the_reading(
        self, line: ScriptedBackend, caplog: pytest.LogCaptureFixture
    ) -> None:
        counter = Counter("n")
        stream = changes(counter)
        line.cut()
        line.fault = ZeroDivisionError("a bug")
        counter.increment()
        line.restore()
        wait_until(lambda: "a bug" in caplog.text, "the error in the log", PATIENCE)
        line.fault = None
        assert told(stream, 1) == [(1, True)]


def test_shard_that_is_down_holds_up_no_other():
    class OneShardHangs(ScriptedBackend):
        def shard(self, name):
            return name

        async def asend(self, commands, now, timeout):
            if any(command.name == "down" for command in commands):
                await self.answering.passed()
            return self.send(commands, now, timeout)

    with installed(OneShardHangs()) as line:
        down, up = changes(Counter("down")), changes(Counter("up"))
        line.cut()
        line.execute([Write("down", 1), Write("up", 2)])
        line.answering.shut()
        line.restore()
        assert told(up, 1) == [(2, True)]
        settle()
        assert Counter("down").status == "STALE"
        get_hub(line).give_up("down", Unavailable("too slow"))
        assert [get_hub(line).has_given_up(name) for name in ("down", "up")] == [True, False]
        line.answering.open()
        assert told(down, 1) == [(1, True)]
