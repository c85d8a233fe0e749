"""Raft's rules of safety and liveness, one by one. Each test plays the other nodes for node a."""

from random import Random

import pytest

from dref_django.backends.raft.core.errors import RaftError
from dref_django.backends.raft.core.messages import (
    AppendEntries,
    AppendEntriesReply,
    Demote,
    EntryKind,
    HardState,
    Heartbeat,
    HeartbeatReply,
    LogEntry,
    Members,
    PreVote,
    PreVoteReply,
    Promote,
    Remove,
    Snapshot,
    SnapshotChunk,
    SnapshotReply,
    TimeoutNow,
    Vote,
    VoteReply,
)
from dref_django.backends.raft.core.node import MAX_COMMITTED, Raft
from dref_django.backends.raft.core.ready import Config, Role
from tests.backends.raft.driving import ALONE, THREE, append, commands, granted, has, leader, node, sent, work

TIMEOUT = Config("a").election_ticks
WITH_LEARNER = Members(frozenset("abc"), frozenset("d"))


def restarted(entries=()):
    """Returns a node in term 3, whose snapshot at index 4 of term 2 is newer than its saved commit index."""
    snapshot = Snapshot(4, 2, THREE, b"")
    return Raft(Config("a"), hard_state=HardState(3), snapshot=snapshot, entries=entries, random=Random(1))


def answers(raft, message):
    raft.step(message)
    return sent(work(raft))


def tick(raft, ticks, answering=""):
    messages = []
    for _ in range(ticks):
        raft.tick()
        for peer in answering:
            raft.step(HeartbeatReply(peer, "a", raft.term, 1))
        messages += sent(work(raft))
    return messages


def change(index, voters):
    return LogEntry(index, 1, EntryKind.MEMBERS, Members(frozenset(voters)).encode())


def chunk(index, offset=0, data=b"1234"):
    return SnapshotChunk("b", "a", 3, index, 2, THREE, 4, offset, data)


class TestVoting:
    def test_a_node_votes_for_one_candidate_per_term(self):
        raft = node()
        votes = [answers(raft, Vote(candidate, "a", 2, 1, 1, False))[0].granted for candidate in "bcb"]
        assert votes == [True, False, True]

    def test_a_vote_in_a_known_term_is_saved_before_it_is_sent(self):
        raft = node()
        answers(raft, Vote("c", "a", 2, 0, 0, False))  # refused for its short log, but it brings the term
        raft.step(Vote("b", "a", 2, 1, 1, False))
        (ready,) = work(raft)
        assert ready.messages == (VoteReply("a", "b", 2, True),)
        assert (ready.hard_state, ready.must_sync) == (HardState(2, "b", 1), True)

    def test_a_new_term_is_saved_before_its_leader_is_answered(self):
        raft = node()
        raft.step(Heartbeat("b", "a", 2, 0, 1))
        assert not raft.early_messages()
        (ready,) = work(raft)
        assert ready.must_sync
        assert (ready.early_messages, ready.messages) == ((), (HeartbeatReply("a", "b", 2, 1),))

    @pytest.mark.parametrize(("index", "term", "wins"), [(6, 3, True), (5, 3, False), (9, 2, False), (5, 4, True)])
    def test_a_candidate_needs_a_log_that_is_up_to_date(self, index, term, wins):
        raft = restarted(commands("x", "y", after=4, term=3))
        assert answers(raft, PreVote("b", "a", 5, index, term))[0].granted is wins
        assert answers(raft, Vote("b", "a", 5, index, term, False))[0].granted is wins

    @pytest.mark.parametrize("term", [1, 2])
    def test_a_node_with_an_active_leader_does_not_vote(self, term):
        raft = node()
        answers(raft, Heartbeat("b", "a", 1, 0, 1))
        assert not any(reply.granted for reply in answers(raft, Vote("c", "a", term, 1, 1, False)))
        assert (raft.term, raft.status().leader) == (1, "b")

    @pytest.mark.parametrize(
        ("message", "refusal"),
        [
            (Heartbeat("b", "a", 2, 0, 1), AppendEntriesReply("a", "b", 3, False, 0, 0, 0)),
            (Vote("b", "a", 2, 9, 1, False), VoteReply("a", "b", 3, False)),
            (PreVote("b", "a", 2, 9, 1), PreVoteReply("a", "b", 3, False)),
            (PreVote("b", "a", 3, 9, 2), PreVoteReply("a", "b", 3, False)),
        ],
    )
    def test_an_outdated_leader_or_candidate_is_told_the_new_term(self, message, refusal):
        assert answers(restarted(), message) == [refusal]

    def test_a_pre_vote_for_an_earlier_election_does_not_count(self):
        raft = restarted()
        tick(raft, 2 * TIMEOUT)
        raft.step(PreVoteReply("b", "a", 3, True))
        assert raft.role is Role.PRE_CANDIDATE

    def test_a_candidate_waits_for_slow_votes(self):
        raft = node()
        raft.step(TimeoutNow("b", "a", 1))
        tick(raft, TIMEOUT - 1)
        raft.step(granted(raft))
        assert raft.role is Role.LEADER


class TestReplication:
    def test_a_follower_commits_only_what_is_known_to_match(self):
        raft = node()
        append(raft, commands("x", "of a deposed leader"), term=1, prev=(1, 1))
        append(raft, commands("x"), term=2, prev=(1, 1), commit=3)
        assert raft.status().commit == 2

    def test_a_heartbeat_commits_nothing_that_only_a_minority_has(self):
        raft = leader(Members(frozenset("abcde")))
        has(raft, 2)
        assert {message.commit for message in tick(raft, 1) if message.to == "b"} == {1}

    @pytest.mark.parametrize("is_saved", [False, True])
    @pytest.mark.parametrize("replacement", [AppendEntries("b", "a", 3, 1, 1, 2, commands("new", term=2)), chunk(2)])
    def test_a_new_leader_does_not_count_replaced_entries_as_its_own_copy(self, replacement, is_saved):
        raft = node()
        append(raft, commands("x", "y", "z"), term=1, prev=(1, 1))
        if is_saved:
            work(raft)
        busy = raft.ready()
        raft.step(replacement)
        assert not raft.has_ready()
        raft.advance(busy)
        answers(raft, TimeoutNow("b", "a", 3))
        raft.step(granted(raft))
        busy = raft.ready()
        has(raft, 3)
        assert raft.status().commit == 2
        raft.advance(busy)
        assert raft.status().commit == 3

    def test_unsaved_entries_before_a_conflict_are_still_saved(self):
        raft = node()
        append(raft, commands("x", "y"), term=1, prev=(1, 1))
        append(raft, commands("new", after=2, term=2), term=2, prev=(2, 1))
        assert [entry.data for entry in raft.ready().entries] == [b"x", b"new"]

    def test_the_disk_is_truncated_at_the_lower_of_two_conflicts(self):
        raft = node()
        append(raft, commands("x", "y"), term=1, prev=(1, 1))
        work(raft)
        append(raft, commands("new", after=2, term=2), term=2, prev=(2, 1))
        append(raft, commands("newer", term=3), term=3, prev=(1, 1))
        assert raft.ready().truncate_from == 2

    def test_a_delayed_acknowledgement_does_not_undo_a_later_one(self):
        raft = leader()
        raft.propose([b"x"])
        busy = raft.ready()
        has(raft, 3)
        has(raft, 2)
        raft.advance(busy)
        assert raft.status().commit == 3

    @pytest.mark.parametrize("limit", [{"max_inflight": 2}, {"max_inflight_bytes": 1500}])
    def test_a_slow_follower_gets_more_only_as_it_answers(self, limit):
        raft = leader(max_batch_bytes=1, **limit)
        raft.propose([bytes(1000)] * 5)
        for answered, expected in ((2, [3, 4]), (3, [5])):
            has(raft, answered)
            assert [entry.index for message in sent(work(raft)) for entry in message.entries] == expected

    def test_a_read_is_served_once_all_committed_entries_are_applied(self):
        raft = leader()
        raft.propose([b"x"] * MAX_COMMITTED)
        work(raft)
        has(raft, raft.last_index)
        raft.read("r", ("b", 2))
        assert [ready.committed[-1].index for ready in work(raft) if ready.reads] == [raft.last_index]


class TestSnapshots:
    @pytest.mark.parametrize("kept", [(), commands("x", after=3, term=2)])
    def test_a_node_restarts_where_its_snapshot_ends(self, kept):
        status = restarted(kept).status()
        assert (status.snapshot_index, status.commit, status.last_index, status.last_term) == (4, 4, 4, 2)
        assert status.members == THREE

    @pytest.mark.parametrize("message", [chunk(3), AppendEntries("b", "a", 3, 1, 1, 2, commands("x"))])
    def test_what_is_compacted_is_acknowledged_and_not_installed_again(self, message):
        raft = restarted()
        assert answers(raft, message) == [AppendEntriesReply("a", "b", 3, True, 4, 0, 0)]
        assert raft.last_index == 4

    @pytest.mark.parametrize("stray", [chunk(7, 0, b"12"), chunk(6, 2, b"ld")], ids=["repeated", "older"])
    def test_a_snapshot_consists_of_its_own_chunks_in_order(self, stray):
        raft = node()
        for message in (chunk(6, 0, b"-o"), chunk(7, 0, b"12"), stray, chunk(7, 2, b"34")):
            raft.step(message)
        (ready,) = work(raft)
        assert ready.snapshot == Snapshot(7, 2, THREE, b"1234")
        assert raft.status().applied == 7

    def test_a_follower_that_conflicts_with_the_last_compacted_entry_gets_the_snapshot(self):
        raft = restarted()
        answers(raft, TimeoutNow("b", "a", 3))
        answers(raft, granted(raft))
        (message,) = answers(raft, AppendEntriesReply("c", "a", 4, False, 4, 4, 1))
        assert isinstance(message, SnapshotChunk)

    def test_a_follower_gets_the_snapshot_at_once_after_a_long_outage(self):
        raft = leader()
        has(raft, 2)
        work(raft)
        raft.compact(2, b"")
        answers(raft, AppendEntriesReply("c", "a", 2, False, 1, 0, 0))
        tick(raft, 8 * TIMEOUT, answering="b")
        assert SnapshotChunk in map(type, tick(raft, 1, answering="bc"))

    def test_a_follower_gets_the_next_snapshot_if_the_log_was_compacted_meanwhile(self):
        raft = leader()
        raft.propose([b"x"])
        has(raft, 3)
        work(raft)
        raft.compact(2, b"")
        answers(raft, AppendEntriesReply("c", "a", 2, False, 1, 0, 0))
        raft.compact(3, b"x")
        has(raft, 2, "c")
        assert [message.data for message in sent(work(raft))] == [b"x"]

    def test_a_snapshot_that_keeps_more_entries_than_there_are_drops_none(self):
        raft = leader(ALONE)
        raft.propose([b"x"])
        work(raft)
        raft.compact(3, b"", keep=4)
        assert raft.propose([b"y"]) == (2, 4)
        assert [entry.data for ready in work(raft) for entry in ready.committed] == [b"y"]

    def test_a_snapshot_is_saved_before_it_is_acknowledged(self):
        raft = restarted()
        raft.step(chunk(7))
        (ready,) = work(raft)
        assert ready.must_sync
        assert (ready.early_messages, ready.messages) == ((), (AppendEntriesReply("a", "b", 3, True, 7, 0, 0),))

    def test_a_reply_to_a_chunk_is_ignored_while_no_snapshot_is_sent(self):
        assert not answers(leader(), SnapshotReply("b", "a", 2, 1, 2))


class TestMembers:
    @pytest.mark.parametrize("compacts", [False, True])
    def test_a_change_that_a_new_leader_overwrites_is_undone(self, compacts):
        raft = node()
        append(raft, [change(2, "ab")], term=1, prev=(1, 1))
        work(raft)
        if compacts:
            assert raft.compact(1, b"").members == THREE
        assert raft.members.voters == {"a", "b"}
        append(raft, commands("new", term=2), term=2, prev=(1, 1))
        assert raft.members == THREE

    def test_a_node_that_is_being_removed_campaigns_without_its_own_vote(self):
        raft = node()
        append(raft, [change(2, "bc")], term=1, prev=(1, 1))
        answers(raft, TimeoutNow("b", "a", 1))
        raft.step(granted(raft, "b"))
        assert raft.role is Role.CANDIDATE
        raft.step(granted(raft, "c"))
        assert raft.role is Role.LEADER

    def test_a_node_whose_removal_is_committed_never_campaigns(self):
        raft = node()
        append(raft, [change(2, "bc"), change(3, "bcd")], term=1, prev=(1, 1), commit=2)
        work(raft)
        assert not tick(raft, 2 * TIMEOUT)
        assert not answers(raft, TimeoutNow("b", "a", 1))

    def test_a_demoted_leader_leads_until_that_is_committed(self):
        raft = leader()
        has(raft, 2)
        raft.propose([b"x"])
        raft.propose_members(Demote("a"))
        for index, role, is_pending in ((3, Role.LEADER, True), (4, Role.FOLLOWER, False)):
            has(raft, index, "b")
            has(raft, index, "c")
            assert (raft.role, raft.status().pending_change) == (role, is_pending)

    @pytest.mark.parametrize(("name", "why"), [("a", "last voter"), ("b", "not a voter")])
    def test_only_one_of_several_voters_can_be_demoted(self, name, why):
        with pytest.raises(RaftError, match=why):
            leader(ALONE).propose_members(Demote(name))

    def test_a_learner_is_promoted_only_with_all_committed_entries(self):
        raft = leader(WITH_LEARNER)
        has(raft, 2)
        has(raft, 1, "d")
        raft.tick()
        with pytest.raises(RaftError, match="not caught up"):
            raft.propose_members(Promote("d"))
        has(raft, 2, "d")
        raft.propose_members(Promote("d"))
        assert "d" in raft.members.voters

    def test_a_removed_node_is_forgotten_and_its_late_replies_are_ignored(self):
        raft = leader(WITH_LEARNER)
        has(raft, 2)
        raft.propose_members(Remove("d"))
        tick(raft, 5 * TIMEOUT, answering="bcd")
        has(raft, 3, "d")
        raft.step(SnapshotReply("d", "a", 2, 1, 2))
        raft.report_unreachable("d")
        assert not raft.has_ready()
        assert raft.status().peers.keys() == {"b", "c"}

    def test_a_follower_ignores_that_a_peer_is_unreachable(self):
        raft = node()
        raft.report_unreachable("b")
        assert not sent(work(raft))

    def test_a_leader_chooses_a_successor_that_answers(self):
        raft = leader()
        has(raft, 2, "b")
        tick(raft, TIMEOUT, answering="c")
        raft.transfer()
        assert raft.status().transferring_to == "c"
