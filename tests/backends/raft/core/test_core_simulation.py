"""Thousands of clusters under faults: what Raft promises holds after every step, and the faults really happened."""

import pytest

from dref_django.backends.raft.cluster.identity import NodeIdentity
from dref_django.backends.raft.cluster.membership import Situation
from tests.backends.raft.simulation import newcomers
from tests.backends.raft.simulation.checkers import Violation
from tests.backends.raft.simulation.deploys import ENDS, Commands, sweep_deploys
from tests.backends.raft.simulation.mutations import MUTATIONS, first_caught, focused
from tests.backends.raft.simulation.newcomers import Newcomers
from tests.backends.raft.simulation.sweep import missed, report, sweep
from tests.backends.raft.simulation.world import World
from tests.support.costly_repeats import simulates_in_full
from tests.support.effort import repeats

pytestmark = pytest.mark.trial

SEEDS = 2000 if simulates_in_full("Raft's core") else 100
BATCH = min(SEEDS, 250)
CAUGHT_WITHIN = 200
"""Seeds."""
LAST_CAUGHT = {
    "commits an old term's entry": 17,
    "counts acknowledgements of other terms": 114,
    "reads without a quorum": 40,
    "reads before its first commit": 11,
    "snapshot chunk commits": 16,
    "clears the log after a snapshot": 6,
    "changes members before the last change is done": 24,
    "commits what does not match": 6,
    "takes one witness for a quorum": 7,
}
"""The seeds that are tried first. If a change of the core outdates one, the test only takes longer."""


@pytest.mark.parametrize("first", range(0, SEEDS, BATCH))
def test_promises_of_raft_hold_under_every_fault(first: int, capsys: pytest.CaptureFixture[str]) -> None:
    met = sweep(range(first, first + BATCH))
    with capsys.disabled():
        print("\nRaft simulation:", report(met))
    assert not missed(met)


def test_hosts_are_replaced_and_scaled_without_a_lost_write_or_a_lost_majority() -> None:
    met = sweep_deploys(range(repeats(150)))
    assert all(met[what] for what in (*ENDS, "votes taken from a host that came back", "snapshots installed")), met


def test_deploys_end_a_cluster_whose_dead_voters_keep_their_votes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Situation, "_demotion", lambda situation: None)
    with pytest.raises(Violation, match="is stuck"):
        sweep_deploys(range(5))


def test_one_off_programs_never_take_the_majority_with_them() -> None:
    met = sweep_deploys(range(repeats(60)), Commands)
    assert all(met[end] for end in ENDS), met


@pytest.mark.parametrize(
    ("rule", "mistake"), [("_eligible", lambda _, candidates: candidates), ("_hand_over", lambda _: None)]
)
def test_commands_end_a_cluster_without_the_rule(monkeypatch: pytest.MonkeyPatch, rule: str, mistake: object) -> None:
    monkeypatch.setattr(Situation, rule, mistake)
    with pytest.raises(Violation, match="progress"):
        sweep_deploys(range(5), Commands)


def test_empty_hosts_neither_found_beside_a_listed_cluster_nor_displace_one() -> None:
    assert {Newcomers(seed).run() for seed in range(repeats(200))} == {"joined", "gave way", "went on"}


def test_empty_hosts_found_a_second_cluster_if_they_ignore_silent_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    decide = newcomers.decide
    monkeypatch.setattr(newcomers, "decide", lambda *arguments: decide(*arguments[:-1]))
    with pytest.raises(Violation, match="a second cluster"):
        [Newcomers(seed).run() for seed in range(20)]


def test_empty_hosts_displace_a_cluster_if_only_size_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(NodeIdentity, "_is_empty", lambda identity: False)
    with pytest.raises(Violation, match="with the values"):
        [Newcomers(seed).run() for seed in range(20)]


def test_sole_voter_that_crashes_before_it_saves_its_term_has_not_led_it() -> None:
    assert World(1789811679).run()["crashes"]


def test_a_seed_replays_its_run() -> None:
    runs = []
    for _ in range(2):
        lines: list[str] = []
        World(7, tracer=lines.append).run()
        runs.append(lines)
    assert runs[0] == runs[1]


@pytest.mark.parametrize("name", MUTATIONS)
def test_checkers_catch_a_core_that(name: str) -> None:
    seed, violation = first_caught(name, [LAST_CAUGHT.get(name, 0), *range(CAUGHT_WITHIN)])
    print(f"{name}: caught at seed {seed}: {violation}")
    focused(name, seed).run()  # without the mutation nothing is wrong
