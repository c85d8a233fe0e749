"""Chooses the articles that visitors request."""

import random
from collections.abc import Iterator
from itertools import accumulate
from typing import Final

KEYS: Final = range(1, 1001)
"""The primary keys of the articles. A key is also the article's rank."""


def requested() -> Iterator[int]:
    """Yields keys without end, whose popularity falls as 1/rank. Each call yields the same sequence."""
    generator = random.Random(0)
    weights = list(accumulate(1 / rank for rank in KEYS))
    while True:
        yield from generator.choices(KEYS, cum_weights=weights)
