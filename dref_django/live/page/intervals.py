"""Spreads the periodic work of pages that have connected together, as they do after a deploy."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Final

_RANDOM: Final = random.Random()  # noqa: S311


def spread(period: float, source: random.Random = _RANDOM) -> Iterator[float]:
    """Yields pauses of `period` seconds forever, except that the first two are shortened to give a random offset.

    One random pause would do that too, but it could fall while the other pages are still connecting.
    """
    yield source.uniform(period / 2, period)
    yield source.choice([period / 2, period])
    while True:
        yield period
