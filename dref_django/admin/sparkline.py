"""Draws numbers as a small SVG line: the history of a ref, or the points of a series."""

import math
from collections.abc import Sequence
from decimal import Decimal
from itertools import dropwhile
from typing import Any, Final, NamedTuple

from django.utils.translation import ngettext

from dref_django.refs.history import Record

WIDTH: Final = 320
HEIGHT: Final = 48
MARGIN: Final = 4
"""Space around the line, so that its dots are not cut off. All three sizes are in SVG units."""


class Sparkline(NamedTuple):
    """A small line chart. `line` and `end` (its last dot) are SVG path data; `text` is for screen readers."""

    line: str
    end: str
    text: str
    width: int = WIDTH
    height: int = HEIGHT


def sparkline(records: Sequence[Record]) -> Sparkline | None:
    """Plots a ref's values from its history `records` (newest first). Returns None if fewer than two are numbers.

    The steps are equally wide, however long each took. Flags are 0 and 1. A value that is not a number interrupts the
    line; such values at the start are skipped.
    """
    values = [records[-1].old, *(record.new for record in reversed(records))] if records else []
    values = list(dropwhile(lambda value: _number(value) is None, values))
    known = [value for value in values if _number(value) is not None]
    if len(known) < 2:
        return None
    text = ngettext(
        "%(count)d change: from %(first)s to %(last)s, between %(least)s and %(most)s",
        "%(count)d changes: from %(first)s to %(last)s, between %(least)s and %(most)s",
        len(records),
    )
    bounds = {"least": min(known, key=float), "most": max(known, key=float)}
    return line_of(values, text % {"count": len(records), "first": known[0], "last": known[-1], **bounds})


def line_of(values: Sequence[Any], text: str) -> Sparkline | None:
    """Plots values at equal horizontal steps. Returns None if there are fewer than two, or none is a number."""
    heights = [_number(value) for value in values]
    numbers = [height for height in heights if height is not None]
    if len(values) < 2 or not numbers:
        return None
    least, most = min(numbers), max(numbers)
    points = [_point(place, len(values), height, least, most) for place, height in enumerate(heights)]
    return Sparkline(_path(points), f"M{points[-1]}h0" if points[-1] else "", text)


def _number(value: Any) -> float | None:
    if not isinstance(value, int | float | Decimal):
        return None
    try:
        number = float(value)
    except OverflowError, ValueError:  # an integer of hundreds of digits; a signalling NaN
        return None
    return number if math.isfinite(number) else None


def _point(place: int, count: int, height: float | None, least: float, most: float) -> str:
    """Returns the SVG coordinates "x y" of the value at index `place` of `count`, or "" if it is not a number."""
    if height is None:
        return ""
    # Halved first: the distance between two finite numbers may be infinite.
    share = (height / 2 - least / 2) / (most / 2 - least / 2) if most > least else 0.5
    x = MARGIN + (WIDTH - 2 * MARGIN) * place / (count - 1)
    y = HEIGHT - MARGIN - (HEIGHT - 2 * MARGIN) * share
    return f"{x:.1f} {y:.1f}"


def _path(points: Sequence[str]) -> str:
    """Returns SVG path data that connects consecutive points. A point without a neighbour is drawn as a dot."""
    steps = []
    for before, point in zip(["", *points], points, strict=False):
        if point:
            steps.append(f"L{point}" if before else f"M{point}h0")
    return "".join(steps)
