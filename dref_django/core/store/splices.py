"""Finds the smallest single replacement that turns one byte string into another, so that little has to be sent.

The common prefix and suffix stay, and the bytes between them are replaced: changing one field of a 100 KB value sends
the bytes of that field. This works for every codec, and each backend applies a splice natively.
"""

from dref_django.core.commands import Splice

SPLICE_OVERHEAD = 16
"""The bytes that a splice needs besides its replacement. A splice is used only if it saves more than this."""


def make_splice(old: bytes, new: bytes) -> Splice | None:
    """Returns the splice that turns `old` into `new`, or None if sending all of `new` takes no more bytes."""
    shorter = min(len(old), len(new))
    start = _common_prefix(old, new, shorter)
    tail = _common_suffix(old, new, shorter - start)
    if len(new) - start - tail + SPLICE_OVERHEAD >= len(new):
        return None
    return Splice(start, len(old) - tail, new[start : len(new) - tail])


def apply_splice(old: bytes, splice: Splice) -> bytes:
    """Returns `old` with the splice applied. Raises ValueError if the splice's range is not within `old`."""
    start, end, replacement = splice
    if not 0 <= start <= end <= len(old):
        raise ValueError(f"a splice of bytes {start} to {end} does not fit a value of {len(old)} bytes")
    return old[:start] + replacement + old[end:]


def _common_prefix(old: bytes, new: bytes, limit: int) -> int:
    """Returns the length of the common prefix, up to `limit`. Bisecting is far faster than a loop over bytes."""
    low, high = 0, limit
    while low < high:
        middle = (low + high + 1) // 2
        if old[low:middle] == new[low:middle]:
            low = middle
        else:
            high = middle - 1
    return low


def _common_suffix(old: bytes, new: bytes, limit: int) -> int:
    low, high = 0, limit
    old_size, new_size = len(old), len(new)
    while low < high:
        middle = (low + high + 1) // 2
        if old[old_size - middle : old_size - low] == new[new_size - middle : new_size - low]:
            low = middle
        else:
            high = middle - 1
    return low
