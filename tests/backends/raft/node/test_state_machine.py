"""The replicated state machine: the same entries make the same state, a retry changes nothing, a snapshot is it."""

from random import Random

import msgpack
import pytest

from dref_django.backends.raft.encoding import decode_replies, encode_commands
from dref_django.backends.raft.node.sessions import MAX_SESSIONS, RESULT_LIMIT, SESSION_TTL, WINDOW
from dref_django.backends.raft.node.state_machine import (
    ApplyResult,
    CannotApply,
    Kind,
    SnapshotError,
    StateMachine,
    UpgradeNeeded,
    batch_entry,
    plain_entry,
)
from dref_django.backends.raft.requests import Answer, BatchRequest
from dref_django.core.commands import (
    RETENTION,
    Acquire,
    Add,
    Command,
    Inspect,
    Read,
    Renew,
    Reply,
    Status,
    Take,
    Wake,
    Window,
    Write,
)
from tests.backends.model.commands import rolled_batch, rolled_batch_with_appends, rolled_step, rolled_take

SECOND = 1_000_000
START = 1_700_000_000 * SECOND


class Log:
    """Entries for one machine, and what came of them."""

    def __init__(self) -> None:
        self.machine = StateMachine()
        self.now = START
        self.entries: list[bytes] = []
        self.session = self.open()
        self.number = 0

    def add(self, data: bytes) -> ApplyResult:
        (outcome,) = self.add_all(data)
        return outcome

    def add_all(self, data: bytes) -> list[ApplyResult]:
        self.entries.append(data)
        return self.machine.apply(len(self.entries), data)

    def open(self) -> int:
        session: int = msgpack.unpackb(self.add(plain_entry(Kind.OPEN, self.now)).result)
        return session

    def send(self, *commands: Command, number: int = 0, floor: int = 0, session: int = 0) -> ApplyResult:
        return self.add(batch_entry(self.now, [self.request(*commands, number=number, floor=floor, session=session)]))

    def request(self, *commands: Command, number: int = 0, floor: int = 0, session: int = 0) -> BatchRequest:
        if not number:
            self.number = number = self.number + 1
        return BatchRequest(session or self.session, number, floor, "space", encode_commands(commands))

    def replies(self, *commands: Command) -> list[Reply]:
        return decode_replies(self.send(*commands).result)

    def look(self, *commands: Command) -> list[Reply]:
        return self.machine.query("space", commands, self.now)

    def plain(self, kind: Kind, argument: int | str = 0) -> None:
        self.add(plain_entry(kind, self.now, argument))


@pytest.fixture
def log() -> Log:
    return Log()


class TestExactlyOnce:
    def test_repeated_number_is_answered_as_before_and_changes_nothing(self, log: Log) -> None:
        first = log.send(Add("n", 1), number=7)
        again = log.send(Add("n", 1), number=7)
        assert (again.answer, again.result, list(again.events)) == (Answer.DONE, first.result, [])
        assert log.look(Read("n"))[0].data == 1

    def test_large_result_is_not_kept_but_the_number_is(self, log: Log) -> None:
        log.send(Write("n", b"x" * RESULT_LIMIT), number=1)
        refused = log.send(Write("n", b"y", 7), number=2)
        assert decode_replies(refused.result)[0].status is Status.CONFLICT
        assert log.send(Write("n", b"y", 7), number=2).answer is Answer.FORGOTTEN

    def test_number_the_client_is_done_with_is_never_applied_again(self, log: Log) -> None:
        log.send(Add("n", 1), number=1)
        log.send(Add("n", 1), number=2, floor=2)
        assert log.send(Add("n", 1), number=1).answer is Answer.FORGOTTEN
        assert log.look(Read("n"))[0].data == 2

    def test_window_is_bounded_and_what_falls_out_of_it_is_not_applied_again(self, log: Log) -> None:
        for number in range(1, WINDOW + 2):
            log.send(Add("n", 1), number=number)
        assert log.send(Add("n", 1), number=1).answer is Answer.FORGOTTEN
        assert log.send(Add("n", 1), number=2).answer is Answer.DONE
        assert log.look(Read("n"))[0].data == WINDOW + 1

    def test_session_ends_by_an_entry_when_nobody_uses_it(self, log: Log) -> None:
        log.send(Add("n", 1))
        log.now += SESSION_TTL
        assert log.send(Add("n", 1)).answer is Answer.DONE  # time alone ends none
        log.now += SESSION_TTL
        log.plain(Kind.TIME)
        assert log.send(Add("n", 1)).answer is Answer.EXPIRED
        assert log.look(Read("n"))[0].data == 2

    def test_closed_and_unknown_sessions_change_nothing(self, log: Log) -> None:
        log.add(plain_entry(Kind.CLOSE, log.now, log.session))
        assert log.send(Add("n", 1)).answer is Answer.EXPIRED
        assert log.send(Add("n", 1), session=999).answer is Answer.EXPIRED

    @pytest.mark.parametrize("restored", [False, True])
    def test_closed_session_frees_what_its_process_held_and_nothing_else(self, log: Log, restored: bool) -> None:
        dead, alive = log.session, log.open()
        log.send(Acquire("lock", "dead/1", 10 * SECOND))
        log.send(Acquire("lock", "dead/2", 10 * SECOND, 10 * SECOND))
        log.send(Acquire("lock", "alive/1", 10 * SECOND, 10 * SECOND), session=alive)
        log.send(Acquire("kept", "alive/2", 10 * SECOND), session=alive)
        log.send(Acquire("kept", "dead/3", 10 * SECOND, 10 * SECOND))
        if restored:
            log.machine = StateMachine.restore(log.machine.capture().encode())
        ((space, events),) = log.add(plain_entry(Kind.CLOSE, log.now, dead)).events
        assert (space, events[-1]) == ("space", Wake("lock", "alive/1"))
        lock, kept = (log.look(Inspect(name))[0].lease for name in ("lock", "kept"))
        assert lock is not None
        assert (lock.owner, lock.waiters) == ("", ("alive/1",))
        assert kept is not None
        assert (kept.owner, kept.waiters) == ("alive/2", ())
        late = log.send(Acquire("late", "dead/4", 10 * SECOND))
        assert late.answer is Answer.EXPIRED, "what the dead had under way changes nothing"

    def test_oldest_session_makes_room_for_a_new_one(self, log: Log) -> None:
        second = log.open()
        log.send(Add("n", 1))
        for _ in range(MAX_SESSIONS - 1):
            log.open()
        assert log.send(Add("n", 1)).answer is Answer.DONE
        assert log.send(Add("n", 1), session=second, number=1).answer is Answer.EXPIRED


class TestRequestsThatShareAnEntry:
    def test_each_is_answered_in_order(self, log: Log) -> None:
        requests = [log.request(Add("n", 1)), log.request(Write("m", b"x")), log.request(Add("n", 5))]
        outcomes = log.add_all(batch_entry(log.now, requests))
        assert [decode_replies(outcome.result)[0].data for outcome in outcomes] == [1, None, 6]
        told = [[event.name for _, events in outcome.events for event in events] for outcome in outcomes]
        assert told == [["n"], ["m"], ["n"]]

    def test_number_that_comes_twice_is_applied_once(self, log: Log) -> None:
        twice = log.request(Add("n", 1))
        first, again = log.add_all(batch_entry(log.now, [twice, twice]))
        assert (again.answer, again.result, list(again.events)) == (Answer.DONE, first.result, [])
        assert log.look(Read("n"))[0].data == 1


class TestTime:
    def test_stamp_that_goes_back_does_not_move_time_back(self, log: Log) -> None:
        (first,) = log.replies(Write("n", 1, ttl=SECOND))
        log.now -= 60 * SECOND
        (second,) = log.replies(Write("n", 2))
        assert second.version == first.version + 1
        assert log.machine.now == START

    def test_new_leader_gives_every_lease_its_whole_time_again(self, log: Log) -> None:
        token = log.replies(Acquire("lock", "a/1", 10 * SECOND))[0].token
        log.replies(Acquire("lock", "b/1", 10 * SECOND, 10 * SECOND))
        log.now += 25 * SECOND  # nobody could renew: there was no leader
        log.plain(Kind.LEAD)
        (info,) = log.look(Inspect("lock"))
        assert info.lease is not None
        assert (info.lease.owner, info.lease.left, info.lease.waiters) == ("a/1", 10 * SECOND, ("b/1",))
        assert log.replies(Renew("lock", "a/1", token, SECOND))[0].status is Status.APPLIED

    def test_new_leader_whose_clock_is_hours_ahead_ends_no_session(self, log: Log) -> None:
        log.send(Add("n", 1))
        log.now += SESSION_TTL // 2
        log.plain(Kind.TIME)
        log.now += 5 * SESSION_TTL
        log.plain(Kind.LEAD)
        assert log.send(Add("n", 1), number=1).answer is Answer.DONE, "a retry is still known"
        assert log.look(Read("n"))[0].data == 1
        idle = log.open()
        log.now += SESSION_TTL
        log.plain(Kind.TIME)
        assert log.send(Add("n", 1), session=idle).answer is Answer.EXPIRED

    def test_new_leader_does_not_revive_what_was_seen_to_have_run_out(self, log: Log) -> None:
        log.replies(Acquire("lock", "a/1", 10 * SECOND))
        log.now += 11 * SECOND
        assert log.machine.expires_between("space", [Inspect("lock")], log.now)
        log.plain(Kind.TIME)
        assert not log.machine.expires_between("space", [Inspect("lock")], log.now)
        log.plain(Kind.LEAD)
        assert log.look(Inspect("lock"))[0].status is Status.NOT_FOUND

    def test_garbage_is_collected_by_an_entry_and_an_empty_space_goes(self, log: Log) -> None:
        log.replies(Write("n", 1, ttl=SECOND))
        log.replies(Acquire("lock", "a/1", SECOND))
        assert not log.machine.is_due(log.now + RETENTION - SECOND)
        log.now += RETENTION + SECOND
        assert log.machine.is_due(log.now)
        log.plain(Kind.TIME)
        assert not log.machine.is_due(log.now)
        assert log.machine.capture().spaces == {}

    @pytest.mark.parametrize("has_own_clock", [False, True])
    def test_entry_of_a_take_goes_when_it_expires_unless_a_test_sets_the_time(self, log, has_own_clock):
        log.plain(Kind.VERSION, 2)
        request = log.request(Take("n", 1, (Window(SECOND, 1),)))
        log.add(batch_entry(log.now, [request._replace(now=START if has_own_clock else None)]))
        log.machine = StateMachine.restore(log.machine.capture().encode())
        log.now += 2 * SECOND
        log.plain(Kind.TIME)
        assert log.machine.size() == has_own_clock

    def test_first_leader_names_the_cluster_for_good(self, log: Log) -> None:
        log.plain(Kind.LEAD, "first")
        log.plain(Kind.LEAD, "second")
        assert log.machine.cluster_id == "first"


class TestGarbage:
    @pytest.mark.parametrize(
        "data",
        [
            b"",
            b"\xc1",
            msgpack.packb(7),
            msgpack.packb((0,)),
            msgpack.packb((0, "soon", (1, 1, 0, "space", b""))),
            msgpack.packb((Kind.CLOSE, START)),
            msgpack.packb((Kind.BATCH, START, (1, 1, 0, "space", b"\xc1"))),
            msgpack.packb((Kind.BATCH, START, (1, 1, 0, "space", msgpack.packb([(99, "n")])))),
            msgpack.packb((99, START, 0)),
        ],
    )
    def test_entry_that_means_nothing_stops_the_node(self, log: Log, data: bytes) -> None:
        """It must not go on without it: the others may have applied it."""
        with pytest.raises(CannotApply, match="install the release that the other hosts run"):
            log.add(data)

    @pytest.mark.parametrize("cut", [0, 1, 10, -1])
    def test_damaged_snapshot_is_refused(self, log: Log, cut: int) -> None:
        log.send(Write("n", b"value"))
        with pytest.raises(SnapshotError):
            StateMachine.restore(log.machine.capture().encode()[:cut])

    def test_snapshot_and_entry_of_a_later_version_stop_the_node(self, log: Log) -> None:
        with pytest.raises(UpgradeNeeded, match="version 9"):
            StateMachine.restore(msgpack.packb((9, 0, 0, 0)))
        with pytest.raises(UpgradeNeeded, match="version 9"):
            log.plain(Kind.VERSION, 9)


def told(log: Log, dice: Random, steps: int) -> None:
    """A random story: commands, retries, leaders and times."""
    for _ in range(steps):
        log.now += rolled_step(dice)
        match dice.randrange(12):
            case 0:
                log.plain(Kind.LEAD)
            case 1:
                log.plain(Kind.TIME)
            case 2 if log.number:
                log.send(*rolled_batch(dice), number=dice.randint(1, log.number))
            case 3:
                log.session = log.open()
            case 4 | 5 if log.machine.version > 1:
                log.send(rolled_take(dice, dice.choice("ab")))
            case 6 | 7 if log.machine.version > 1:
                log.send(*rolled_batch_with_appends(dice))
            case _:
                log.send(*rolled_batch(dice), floor=max(0, log.number - 5))


@pytest.mark.parametrize("seed", range(40))
def test_restored_machine_goes_on_as_the_one_that_was_captured(seed: int) -> None:
    dice = Random(seed)
    log = Log()
    log.plain(Kind.VERSION, 1 + seed % 2)
    told(log, dice, 120)
    captured = log.machine.capture()
    place = len(log.entries)
    told(log, dice, 120)
    restored = StateMachine.restore(captured.encode())
    assert restored.capture().encode() == captured.encode()
    outcomes = [restored.apply(place + number, data) for number, data in enumerate(log.entries[place:], start=1)]
    again = StateMachine()
    expected = [again.apply(number, data) for number, data in enumerate(log.entries, start=1)][place:]
    assert outcomes == expected
    assert restored.capture().encode() == log.machine.capture().encode() == again.capture().encode()
