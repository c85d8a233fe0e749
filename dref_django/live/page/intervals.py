"""Spreads the periodic work of pages that have connected together, as they do after a deploy."""

import random
from collections.abc import Iterator
from typing import Final

_RANDOM: Final = random.Random()  # noqa: S311


def spread(period: float, source: random.Random = _RANDOM) -> Iterator[float]:
    """Yields pauses of `period` seconds forever, the first two randomly shortened, so that pages do not act in step.

    A single random pause could end while the other pages are still connecting after a deploy.
    """
    yield source.uniform(period / 2, period)
    yield source.choice([period / 2, period])
    while True:
        yield period
