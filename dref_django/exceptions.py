"""Every error that dref_django raises, and what it means for the caller.

- `DRefError`: the root; catch it to catch everything below.
- `Conflict`: another writer was first. Nothing was changed; read again and retry.
- `OutcomeUnknown`: the reply was lost and it cannot be proven whether the mutation was applied.
- `Unavailable`: the backend cannot be reached in time; the operation was *not* applied.
- `Unsupported`: a kind of `Unavailable`: the backend cannot do this until somebody migrates or upgrades it.
- `LockTimeout`: the lock was not free within `timeout` seconds (also a `TimeoutError`).
- `LockLost`: the lock was held once and is no longer proven to be.
- `LimitTimeout`: a limit does not allow the call within `timeout` seconds (also a `TimeoutError`).
- `OutOfBounds`: a counter would pass its `floor` or `ceiling`. Nothing was changed.
- `NotFound`: there is no value and the ref has no default.
- `InvalidValue`, `InvalidName`, `WrongKind`, `ValueTooLarge`, `CounterOverflow`: the caller's mistakes, raised before
  or instead of any change.
"""

from __future__ import annotations


class DRefError(Exception):
    """Base class of every error of dref_django."""


class Conflict(DRefError):
    """The stored version is not the expected one: somebody else changed it first. Nothing was changed."""


class OutcomeUnknown(DRefError):
    """The connection was lost after the command was sent, and the backend cannot prove whether it was applied.

    It is never sent again by itself. Read the value and decide; `name` says which ref it was.
    """

    def __init__(self, message: str, *, name: str = "") -> None:
        super().__init__(message)
        self.name = name


class Unavailable(DRefError):
    """The backend cannot be reached within its time limit. The command was not applied."""


class Unsupported(Unavailable):
    """The backend, its database or its cluster lacks a command. Nothing was changed; the message names the cure."""


class LockTimeout(DRefError, TimeoutError):
    """The lock was not free within the seconds given as `timeout`."""


class LockLost(DRefError):
    """The lease of a lock that was held can no longer be proven: it ran out, was broken, or belongs to another."""


class LimitTimeout(DRefError, TimeoutError):
    """`Limit.wait` cannot get room within its `timeout`. `retry_after`: the seconds until there is room."""

    retry_after: float = 0.0


class OutOfBounds(DRefError):
    """A counter would go below its `floor` or above its `ceiling`. Nothing was changed. `value`: what it holds."""

    value: int = 0


class NotFound(DRefError, LookupError):
    """The ref has no value and no default."""


class InvalidName(DRefError, ValueError):
    """A ref or lock name that is empty, too long, or holds control characters or lone surrogates."""


class InvalidValue(DRefError, TypeError):
    """A value that the ref's codec or type cannot represent. The message names the ref and the place in the value."""


class ValueTooLarge(DRefError, ValueError):
    """The encoded value is larger than `MAX_VALUE_SIZE`. It was not sent."""


class WrongKind(DRefError, TypeError):
    """An integer operation on a ref that holds something else, or the other way round."""


class CounterOverflow(DRefError, OverflowError):
    """The result would not fit in a signed 64-bit integer. The counter keeps its value."""
