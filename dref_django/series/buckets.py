"""Merges and evaluates buckets, each of which aggregates a series' values for one interval."""

import decimal
from collections.abc import Iterable, Sequence
from decimal import Decimal
from functools import reduce
from numbers import Integral
from typing import Any, Final, Literal, get_args

from dref_django.exceptions import InvalidValue

type Number = int | float | Decimal
Bucket = tuple[int, Any, Any, Any]
"""One interval's count, sum, minimum and maximum. If the sum is a `Decimal`, so are the minimum and maximum."""
Statistic = Literal["sum", "count", "mean", "min", "max"]
STATISTICS: Final = get_args(Statistic)

LARGEST: Final = 10**38
MOST_PLACES: Final = 100
"""The maximum number of decimal places in a `Decimal` value. With `LARGEST`, it bounds the size of an exact sum."""
EXACT: Final = decimal.Context(prec=decimal.MAX_PREC)
"""A decimal context that never rounds. The thread's own context has 28 digits, or whatever the project has set."""
_MEANS: Final = decimal.Context(prec=28)


def checked_number(name: str, value: object) -> Number:
    """Returns the value as a plain int, float or Decimal, or raises `InvalidValue`."""
    if isinstance(value, Decimal):
        if value.is_finite() and value.copy_abs() < LARGEST and places_of(value) <= MOST_PLACES:
            return Decimal(value)
    elif isinstance(value, float):
        if abs(value) < LARGEST:  # false for NaN, too
            return float(value)
    elif not isinstance(value, bool) and isinstance(value, Integral):
        if abs(int(value)) < LARGEST:
            return int(value)
        raise InvalidValue(f"the series {name!r} takes integers of up to 38 digits; this one was not added")
    else:
        raise InvalidValue(
            f"the series {name!r} takes an int, a float or a Decimal, not the {type(value).__name__} {value!r:.60}"
        )
    raise InvalidValue(
        f"the series {name!r} takes finite numbers with up to 38 digits before the point and {MOST_PLACES} after it, "
        f"not {value!r:.60}"
    )


def checked_statistic(of: Any) -> Statistic:
    if of not in STATISTICS:
        raise ValueError(f"of= must be one of {', '.join(map(repr, STATISTICS))}, not {of!r}")
    statistic: Statistic = of
    return statistic


def places_of(number: Decimal) -> int:
    return max(0, -int(number.as_tuple().exponent))


def merged(one: Bucket | None, other: Bucket) -> Bucket:
    if one is None:
        return other
    count, total, least, most = one
    if type(total) is not Decimal and type(other[1]) is not Decimal:
        total += other[1]
    elif type(total) is type(other[1]):
        total = EXACT.add(total, other[1])
    else:
        return merged(_in_decimals(one), _in_decimals(other))
    if other[2] < least:  # min() and max() would slow `Series.add` down
        least = other[2]
    if other[3] > most:
        most = other[3]
    return count + other[0], total, least, most


def all_merged(buckets: Iterable[Bucket | None]) -> Bucket | None:
    found = [bucket for bucket in buckets if bucket is not None]
    return reduce(merged, found) if found else None


def growth(before: Bucket | None, after: Bucket) -> Bucket | None:
    """Returns what was added to `before` to make `after`, with `after`'s min and max. None if nothing was added."""
    if before is None:
        return after
    if after[0] <= before[0]:
        return None
    negated = before[1].copy_negate() if type(before[1]) is Decimal else -before[1]
    return merged(after, (-before[0], negated, before[2], before[3]))


def values_of(buckets: Sequence[Bucket | None], of: Statistic) -> list[Any]:
    """Returns the statistic `of` for each bucket, all of one type. Empty ones give 0 for sum and count, else None."""
    if of == "count":
        return [bucket[0] if bucket else 0 for bucket in buckets]
    kinds = {type(bucket[1]) for bucket in buckets if bucket}
    zero: Number = 0
    if Decimal in kinds:
        buckets = [bucket and _in_decimals(bucket) for bucket in buckets]
        zero = Decimal(0)
    elif float in kinds:
        buckets = [bucket and _in_floats(bucket) for bucket in buckets]
        zero = 0.0
    empty = zero if of == "sum" else None
    return [_statistic(bucket, of) if bucket else empty for bucket in buckets]


def _statistic(bucket: Bucket, of: Statistic) -> Any:
    count, total, least, most = bucket
    if of == "sum":
        return total
    if of == "mean":
        return _MEANS.divide(total, count) if type(total) is Decimal else total / count
    return least if of == "min" else most


def _in_floats(bucket: Bucket) -> Bucket:
    count, total, least, most = bucket
    return count, float(total), float(least), float(most)


def _in_decimals(bucket: Bucket) -> Bucket:
    """Converts a bucket's sum, minimum and maximum to `Decimal`. A float becomes the number that it prints as."""
    count, total, least, most = bucket
    if type(total) is Decimal:
        return bucket
    return count, Decimal(repr(total)), Decimal(repr(least)), Decimal(repr(most))
