"""Finds faults in the recorded passages of processes through a lock."""

import itertools
from collections.abc import Iterable
from typing import NamedTuple


class Passage(NamedTuple):
    """One holder's time inside, on the clock that all processes of the host share."""

    token: int
    entered: float
    left: float


def faults(history: Iterable[Passage]) -> list[str]:
    """Two holders at once, a token twice, work under an older token after a newer one worked."""
    found = []
    ordered = sorted(history, key=lambda passage: passage.entered)
    for earlier, later in itertools.pairwise(ordered):
        if later.entered < earlier.left:
            found.append(f"two holders at once: {earlier} and {later}")
        if later.token <= earlier.token:
            found.append(f"token does not rise: {earlier} before {later}")
    return found
