"""The leader decides an `AddWithin`, and the log gets only commands that every release knows."""

import asyncio
from random import Random

import pytest

from dref_django import Counter
from dref_django.backends.raft.encoding import decode_commands, encode_commands
from dref_django.backends.raft.node import node
from dref_django.backends.raft.node.bounds import decided
from dref_django.backends.raft.node.proposals import Proposal, entry_of
from dref_django.backends.raft.node.state_machine import Kind, StateMachine, plain_entry
from dref_django.backends.raft.requests import Answer, Ask, BatchRequest, Question, ignore
from dref_django.core.commands import Add, AddWithin, Check, Delete, Expire, Read, Status, Write
from dref_django.core.store import store
from tests.backends.raft.one_process import SPACE, Nodes
from tests.support.kinds import installed
from tests.support.patience import PATIENCE


@pytest.fixture(autouse=True)
def _nodes_cannot_apply_it(monkeypatch):
    """As in an earlier release, a node fails if its log has an `AddWithin`."""
    monkeypatch.delitem(store._RULES, AddWithin)


def proposal(command, number, session=1):
    return Proposal(ignore, BatchRequest(session, number, 0, SPACE, encode_commands([command])), [command])


@pytest.mark.parametrize("seed", range(20))
def test_sum_fits_whatever_becomes_of_the_earlier_entries(seed):
    """Entries are applied late, some requests are repeats or have lost their session, and values expire."""
    dice, machine, log, added = Random(seed), StateMachine(), [], 0
    machine.apply(1, plain_entry(Kind.OPEN, 1))
    for now in range(2, 600):
        add = AddWithin("n", dice.choice((1, -1, -2)), 0, 4, dice.random() < 0.3)
        others = (Add("n", 1), Add("n", -1), Write("n", 2), Write("n", 3, ttl=7), Expire("n", 3), Delete("n"))
        command = dice.choice((*[add] * 18, *others))
        asked = proposal(command, dice.choice((now, now, now, now - 1)), dice.choice((1, 1, 1, 1, 7)))
        (made,) = decided([asked], [each for _, _, each in log], machine, now)
        assert decode_commands(made.request.commands) == list(made.commands)
        assert not isinstance(made.commands[0], AddWithin)
        assert store.needed_version(made.commands) == 1
        log.append((now, command, made))
        while log and dice.random() < 0.6:
            at, command, made = log.pop(0)
            (before,) = machine.query(SPACE, [Read("n")], at)
            machine.apply(at, entry_of([made], at))
            (after,) = machine.query(SPACE, [Read("n")], at)
            if isinstance(command, AddWithin) and after.version != before.version:
                added += 1
                assert command.allows(before.data, before.left)
                assert (after.data, after.left) == (before.data + command.amount, before.left)
    assert added > 20


def machine_with(write):
    machine = StateMachine()
    machine.apply(1, plain_entry(Kind.OPEN, 1))
    machine.apply(2, entry_of([proposal(write, 1)], 2))
    return machine


@pytest.mark.parametrize(
    ("pending", "expected"),
    [
        ([], Add),
        ([Add("n", -1)], Add),
        ([Add("n", -2)], Check),
        ([Add("n", -2), Add("n", 1)], Check),  # the increment may be a repeated request
        ([Add("n", 1), Add("n", 1)], Add),
        ([Add("n", 3), Add("n", -1)], Check),
        ([Write("n", 2)], Check),
        ([Write("other", 0), Read("n"), Check("n", 1)], Add),
    ],
)
def test_leader_adds_only_if_every_outcome_of_the_pending_changes_fits(pending, expected):
    machine = machine_with(Write("n", 2))
    sale = proposal(AddWithin("n", -1, floor=0, ceiling=3), 9)
    others = [Proposal(ignore, entry=plain_entry(Kind.TIME, 3)), *(proposal(command, 2) for command in pending)]
    (after_the_log,) = decided([sale], others, machine, 3)
    *unchanged, in_one_turn = decided([*others, sale], [], machine, 3)
    assert unchanged == others
    assert type(after_the_log.commands[0]) is type(in_one_turn.commands[0]) is expected


def test_leader_refuses_a_value_that_has_expired_by_the_applied_time():
    machine = machine_with(Write("n", 3, ttl=10))
    machine.apply(3, plain_entry(Kind.TIME, 20))
    (made,) = decided([proposal(AddWithin("n", 1), 2)], [], machine, 3)
    assert made.commands == [AddWithin("n", 1).refusal()]


def test_leader_decides_at_the_time_that_the_request_names():
    sale = proposal(AddWithin("n", 1), 2)
    early = sale._replace(request=sale.request._replace(now=5))
    (made,) = decided([early], [], machine_with(Write("n", 3, ttl=10)), 20)
    assert type(made.commands[0]) is Add


def test_leader_rejects_it_in_a_batch_with_other_commands(tmp_path):
    commands = encode_commands([Add("other", 1), AddWithin("n", 1)])
    with Nodes(tmp_path, {}) as nodes:
        backend = nodes.start_all().backends[0]
        backend.execute([Write("n", 1)])
        caller = backend.attach().caller
        question = Question(Ask.BATCH, BatchRequest(caller.session, 99, 0, SPACE, commands))
        assert caller.put(question).result(PATIENCE) == (Answer.REFUSED, b"AddWithin must be alone in its batch")


def test_value_that_expires_after_the_decision_does_not_come_back():
    machine = machine_with(Write("n", 3, ttl=10))
    made = decided([proposal(AddWithin("n", 1), 2), proposal(AddWithin("n", -1), 3)], [], machine, 3)
    machine.apply(3, plain_entry(Kind.TIME, 20))  # stamped before the leader's clock was started again
    machine.apply(4, entry_of(made, 3))
    assert machine.query(SPACE, [Read("n")], 20)[0].data is None


async def test_rush_sells_each_item_once_and_leaves_the_cluster_s_version(tmp_path):
    with Nodes(tmp_path, {}, {}, {}) as nodes:
        backends = (await asyncio.to_thread(nodes.start_all)).backends
        await backends[0].aexecute([Write("n", 100)])
        calls = (backends[task % 3].aexecute([AddWithin("n", -1, floor=0)]) for task in range(150))
        replies = [reply for (reply,) in await asyncio.gather(*calls)]
        assert sorted(reply.data for reply in replies if reply.status is Status.APPLIED) == list(range(100))
        assert [reply.data for reply in replies if reply.status is not Status.APPLIED] == [0] * 50
        assert (await asyncio.to_thread(nodes.status))["version"] == 1


@pytest.mark.parametrize("was_applied", [True, False])
def test_lost_answer_is_settled_by_the_session(tmp_path, monkeypatch, was_applied):
    ask = node.Node.ask

    def lose(self, question, answered):
        if question.ask is not Ask.BATCH:
            return ask(self, question, answered)
        monkeypatch.undo()
        if was_applied:
            return ask(self, question, lambda *_: answered(Answer.LOST, b""))
        return answered(Answer.LOST, b"")

    with Nodes(tmp_path, {}) as nodes, installed(nodes.start_all().backends[0]):
        seats, used = Counter("seats"), Counter("used")
        seats.set(1)
        used.set(4, ttl=60)
        monkeypatch.setattr(node.Node, "ask", lose)
        assert seats.decrement(floor=0) == 0
        monkeypatch.setattr(node.Node, "ask", lose)
        assert used.increment(ceiling=5, ttl=60) == 5
        assert (seats.get(), used.get()) == (0, 5)
