"""Many seeds in a row, and what they met."""

from collections import Counter
from collections.abc import Iterable

from .checkers import Violation
from .host import FOLLOWER_READS
from .world import World

FLOORS = {
    "leader changes": 0.8,
    "truncations": 0.3,
    "snapshots amid writes": 0.4,
    "snapshots installed": 0.15,
    "membership changes": 0.2,
    "torn writes": 0.5,
    FOLLOWER_READS: 0.5,
}
"""The share of the seeds that has to meet this, or the runs prove less than they seem to."""


def sweep(seeds: Iterable[int]) -> Counter[str]:
    """How many of the seeds met what. Raises Violation with the command that replays the failing seed."""
    met: Counter[str] = Counter()
    for seed in seeds:
        try:
            happened = World(seed).run()
        except Exception as error:
            again = f"python -m tests.backends.raft.simulation --seed {seed} --trace"
            raise Violation(f"seed {seed}: {error}\nagain: {again}") from error
        met["seeds"] += 1
        met.update(name for name, times in happened.items() if times)
    return met


def missed(met: Counter[str]) -> dict[str, str]:
    """What too few of the seeds met."""
    return {
        name: f"{met[name]} of {met['seeds']} seeds, at least {floor:.1%} should"
        for name, floor in FLOORS.items()
        if met[name] < floor * met["seeds"]
    }


def report(met: Counter[str]) -> str:
    seeds = ", ".join(f"{name}: {met[name]}" for name in FLOORS)
    return f"{met['seeds']} seeds; with {seeds}"
