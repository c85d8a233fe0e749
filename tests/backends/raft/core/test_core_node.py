"""The contract between the core and its driver."""

from random import Random

import pytest

from dref_django.backends.raft.core.errors import NotLeader, RaftError
from dref_django.backends.raft.core.messages import (
    AddLearner,
    AppendEntries,
    AppendEntriesReply,
    Change,
    HardState,
    Heartbeat,
    HeartbeatReply,
    Members,
    Message,
    PreVote,
    Promote,
    Remove,
    Snapshot,
    SnapshotChunk,
    SnapshotReply,
    Vote,
    VoteReply,
)
from dref_django.backends.raft.core.node import Raft, bootstrap
from dref_django.backends.raft.core.ready import Config
from tests.backends.raft.driving import ALONE, THREE, append, commands, has, leader, node, sent, work


class TestReady:
    def test_only_one_is_under_way(self) -> None:
        raft = node()
        raft.ready()
        assert not raft.has_ready()
        with pytest.raises(RuntimeError, match="has not been advanced"):
            raft.ready()

    def test_only_the_one_under_way_can_be_advanced(self) -> None:
        raft = node()
        (done,) = work(raft)
        with pytest.raises(RuntimeError, match="not the one being processed"):
            raft.advance(done)

    def test_the_commit_index_alone_is_no_reason_to_write(self) -> None:
        raft = node()
        append(raft, commands("x"), term=1, prev=(1, 1))
        work(raft)
        raft.step(Heartbeat("b", "a", 1, 2, 0))
        (ready,) = work(raft)
        assert [entry.data for entry in ready.committed] == [b"x"]
        assert ready.hard_state == HardState(1, "", 2)
        assert not ready.must_sync

    def test_a_vote_is_kept_before_it_is_sent(self) -> None:
        raft = node()
        work(raft)
        raft.step(Vote("b", "a", 2, 1, 1, False))
        ready = raft.ready()
        assert ready.hard_state == HardState(2, "b", 1)
        assert ready.must_sync
        assert not ready.early_messages
        assert ready.messages == (VoteReply("a", "b", 2, True),)

    def test_nothing_of_a_term_leaves_before_the_term_is_durable(self) -> None:
        raft = node(ALONE)
        raft.tick()
        raft.propose([b"x"])
        ready = raft.ready()
        assert ready.hard_state == HardState(2, "a", 1)
        assert raft.early_messages() == ()
        raft.advance(ready)
        raft.propose_members(AddLearner("b"))
        assert any(isinstance(message, AppendEntries) for message in raft.early_messages())

    def test_appends_and_heartbeats_do_not_wait_for_the_disk(self) -> None:
        raft = leader()
        has(raft, 2)
        work(raft)
        raft.propose([b"x"])
        busy = raft.ready()
        raft.propose([b"y"])
        raft.tick()
        kinds = {type(message) for message in raft.early_messages() if message.to == "b"}
        assert kinds == {AppendEntries, Heartbeat}
        raft.advance(busy)

    def test_a_leaders_own_copy_counts_when_it_is_durable(self) -> None:
        raft = leader()
        has(raft, 2)
        work(raft)
        raft.propose([b"x"])
        busy = raft.ready()
        has(raft, 3)
        assert raft.status().commit == 2
        raft.advance(busy)
        assert raft.status().commit == 3

    def test_two_others_commit_without_the_leaders_disk(self) -> None:
        raft = leader()
        raft.propose([b"x"])
        busy = raft.ready()
        has(raft, 3)
        has(raft, 3, "c")
        assert raft.status().commit == 3
        raft.advance(busy)
        assert [entry.data for entry in raft.ready().committed] == [b"", b"x"]

    def test_what_is_truncated_while_it_is_written_is_not_taken_for_durable(self) -> None:
        raft = node()
        work(raft)
        append(raft, commands("x", "y", "z"), term=1, prev=(1, 1))
        busy = raft.ready()
        append(raft, commands("other", after=2, term=2), term=2, prev=(2, 1))
        raft.advance(busy)
        (ready,) = work(raft)
        assert ready.truncate_from == 3
        assert [entry.data for entry in ready.entries] == [b"other"]
        assert ready.messages[-1] == AppendEntriesReply("a", "b", 2, True, 3, 0, 0)

    def test_committed_entries_are_handed_out_once(self) -> None:
        raft = leader(ALONE)
        applied = []
        for text in (b"x", b"y"):
            raft.propose([text])
            applied += [entry.data for ready in work(raft) for entry in ready.committed]
        assert applied == [b"x", b"y"]


class TestRequests:
    def test_a_follower_says_who_leads(self) -> None:
        raft = node()
        raft.step(Heartbeat("b", "a", 1, 0, 1))
        for request in (lambda: raft.propose([b"x"]), lambda: raft.transfer("b")):
            with pytest.raises(NotLeader) as refused:
                request()
            assert refused.value.leader == "b"

    def test_a_proposal_tells_term_and_index(self) -> None:
        raft = leader(ALONE)
        assert raft.propose([b"x", b"y"]) == (2, 3)
        assert raft.propose([b"z"]) == (2, 5)

    @pytest.mark.parametrize(
        ("change", "why"),
        [
            (AddLearner("b"), "is a member already"),
            (AddLearner(""), "must not be empty"),
            (Promote("b"), "is not a learner"),
            (Remove("d"), "is not a member"),
        ],
    )
    def test_a_change_that_makes_no_sense_is_refused(self, change: Change, why: str) -> None:
        raft = leader()
        has(raft, 2)
        with pytest.raises(RaftError, match=why):
            raft.propose_members(change)

    def test_the_last_voter_stays(self) -> None:
        raft = leader(ALONE)
        with pytest.raises(RaftError, match="last voter"):
            raft.propose_members(Remove("a"))

    def test_no_change_before_an_entry_of_the_term_is_committed(self) -> None:
        raft = leader()
        with pytest.raises(RaftError, match="has not committed an entry of its term"):
            raft.propose_members(AddLearner("d"))

    def test_leadership_goes_only_to_living_voters(self) -> None:
        raft = leader(ALONE)
        for to, why in ((None, "no other voter"), ("a", "already the leader"), ("b", "not a voter")):
            with pytest.raises(RaftError, match=why):
                raft.transfer(to)

    @pytest.mark.parametrize("follows", [False, True])
    def test_a_node_that_does_not_lead_fails_a_read_at_once(self, follows: bool) -> None:
        raft = node()
        if follows:
            raft.step(Heartbeat("b", "a", 1, 0, 1))
        work(raft)
        raft.read(b"r")
        assert [context for ready in work(raft) for context in ready.failed_reads] == [b"r"]

    @pytest.mark.parametrize(
        ("voters", "witness", "is_enough"),
        [
            ("abc", ("b", 2), True),
            ("abc", ("", 0), False),
            ("abc", ("b", 1), False),
            ("abc", ("b", 3), False),
            ("abc", ("d", 2), False),
            ("abc", ("a", 2), False),
            ("abcde", ("b", 2), False),
        ],
        ids=["of three", "nobody", "before this term", "after this term", "learner", "itself", "of five"],
    )
    def test_who_asks_for_a_read_confirms_it_when_the_two_are_a_quorum(
        self, voters: str, witness: tuple[str, int], is_enough: bool
    ) -> None:
        raft = leader(Members(frozenset(voters), frozenset("d") - frozenset(voters)))
        has(raft, 2)
        has(raft, 2, "c")
        work(raft)
        raft.read(b"r", witness)
        done = work(raft)
        assert any(isinstance(message, Heartbeat) for message in sent(done)) is not is_enough
        assert [read for ready in done for read in ready.reads] == [b"r"] * is_enough

    def test_read_with_a_witness_waits_for_the_first_commit_of_the_term(self) -> None:
        raft = leader()
        raft.read(b"r", ("b", 2))
        assert not [read for ready in work(raft) for read in ready.reads]
        has(raft, 2)
        work(raft)
        raft.step(HeartbeatReply("b", "a", 2, 2))
        assert [read for ready in work(raft) for read in ready.reads] == [b"r"]

    def test_messages_to_someone_else_are_dropped(self) -> None:
        raft = node()
        work(raft)
        raft.step(PreVote("b", "c", 2, 1, 1))
        assert not raft.has_ready()


class TestSnapshots:
    @pytest.mark.parametrize(("behind_at", "gets"), [(3, AppendEntries), (2, SnapshotChunk)])
    def test_log_up_to_it_goes_but_for_what_is_kept(self, behind_at: int, gets: type[Message]) -> None:
        raft = leader()
        raft.propose([b"x", b"y", b"z"])
        work(raft)
        has(raft, 5)
        work(raft)
        assert raft.compact(5, b"xyz", keep=2) == Snapshot(5, 2, THREE, b"xyz")
        assert raft.status().last_index == 5
        has(raft, behind_at, "c")
        assert {type(message) for message in sent(work(raft)) if message.to == "c"} - {Heartbeat} == {gets}
        assert raft.compact(4, b"xy") is None

    def test_only_what_is_applied_can_be_in_it(self) -> None:
        raft = leader(ALONE)
        raft.propose([b"x"])
        with pytest.raises(ValueError, match="not applied yet"):
            raft.compact(3, b"x")

    def test_a_lost_chunk_is_sent_again(self) -> None:
        raft = leader(chunk_bytes=2, max_inflight=1)
        has(raft, 2)
        work(raft)
        raft.compact(2, b"12345")
        raft.step(AppendEntriesReply("c", "a", 2, False, 1, 0, 0))
        chunks = [message for message in sent(work(raft)) if isinstance(message, SnapshotChunk)]
        assert [(chunk.offset, chunk.data) for chunk in chunks] == [(0, b"12")]
        raft.step(SnapshotReply("c", "a", 2, 2, 2))
        chunks = [message for message in sent(work(raft)) if isinstance(message, SnapshotChunk)]
        assert [(chunk.offset, chunk.data) for chunk in chunks] == [(2, b"34")]
        again: list[Message] = []
        for _ in range(10):
            raft.tick()
            has(raft, 2)
            raft.step(SnapshotReply("c", "a", 2, 2, 2))
            again += [message for message in sent(work(raft)) if isinstance(message, SnapshotChunk)]
        assert [(chunk.offset, chunk.data) for chunk in again if isinstance(chunk, SnapshotChunk)] == [(2, b"34")]

    def test_a_chunk_on_a_slow_link_is_sent_again_ever_more_seldom(self) -> None:
        """Else its copies fill the link, and the next chunk waits behind them."""
        raft = leader()
        has(raft, 2)
        work(raft)
        raft.compact(2, b"12345")
        raft.step(AppendEntriesReply("c", "a", 2, False, 1, 0, 0))
        work(raft)
        sent_at = []
        for now in range(1, 100):
            raft.tick()
            has(raft, 2)
            raft.step(HeartbeatReply("c", "a", 2, 0))
            sent_at += [now for message in sent(work(raft)) if isinstance(message, SnapshotChunk)]
        assert sent_at == [10, 30, 70]

    def test_an_empty_one_is_installed_too(self) -> None:
        raft = Raft(Config("a"), hard_state=HardState(), snapshot=None, entries=(), random=Random(1))
        raft.step(SnapshotChunk("b", "a", 3, 7, 2, THREE, 0, 0, b""))
        (ready,) = work(raft)
        assert ready.snapshot == Snapshot(7, 2, THREE, b"")
        assert ready.messages[-1] == AppendEntriesReply("a", "b", 3, True, 7, 0, 0)
        assert raft.status().members == THREE

    def test_a_log_that_has_what_it_covers_stays(self) -> None:
        raft = node()
        append(raft, commands("x", "y", "z"), term=1, prev=(1, 1))
        work(raft)
        raft.step(SnapshotChunk("b", "a", 1, 3, 1, THREE, 100, 0, b"begin"))
        (ready,) = work(raft)
        assert ready.snapshot is None
        assert [entry.data for entry in ready.committed] == [b"x", b"y"]
        assert raft.status().last_index == 4


class TestStart:
    def test_entries_after_the_snapshot_stay(self) -> None:
        snapshot = Snapshot(2, 1, ALONE, b"x")
        entries = commands("y", after=2)
        raft = Raft(Config("a"), hard_state=HardState(1, "a", 3), snapshot=snapshot, entries=entries, random=Random(1))
        (ready,) = work(raft)
        assert ready.committed == entries

    def test_entries_kept_from_before_the_snapshot_are_no_news(self) -> None:
        snapshot = Snapshot(4, 1, ALONE, b"xyz")
        entries = commands("y", "z", "new", after=2)
        raft = Raft(Config("a"), hard_state=HardState(1, "a", 5), snapshot=snapshot, entries=entries, random=Random(1))
        (ready,) = work(raft)
        assert [entry.data for entry in ready.committed] == [b"new"]

    def test_a_cluster_needs_voters(self) -> None:
        with pytest.raises(ValueError, match="at least one voter"):
            bootstrap(Members())


class TestMembers:
    def test_same_members_are_the_same_bytes(self) -> None:
        assert Members(frozenset("abc")).encode() == Members(frozenset("cba")).encode()

    def test_encoding_goes_back(self) -> None:
        members = Members(frozenset("ab"), frozenset("c"))
        assert Members.decode(members.encode()) == members

    @pytest.mark.parametrize("data", [b"", b"\x01", b"\x92\x01\x02", b"\x92\x91\xa1a\x91\xa1a", b"\x92\x91\xa0\x90"])
    def test_other_bytes_are_refused(self, data: bytes) -> None:
        with pytest.raises(ValueError, match="invalid encoding of members"):
            Members.decode(data)
