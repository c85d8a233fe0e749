"""The main errors that dref_django raises, and what they mean for the caller.

- `DRefError`: the root; catch it to catch everything below.
- `Conflict`: another writer was first. Nothing was changed; read again and retry.
- `OutcomeUnknown`: it cannot be proven whether the mutation was applied, usually because the reply was lost.
- `Unavailable`: the backend cannot be reached in time, or refuses; the operation was *not* applied.
- `Unsupported`: a kind of `Unavailable`: the backend cannot do this until somebody migrates or upgrades it.
- `LockTimeout`: the lock was not free within `timeout` seconds (also a `TimeoutError`).
- `LockLost`: the lock was held once and is no longer proven to be.
- `LimitTimeout`: a limit does not allow the call within `timeout` seconds (also a `TimeoutError`).
- `OutOfBounds`: a counter would pass its `floor` or `ceiling`. Nothing was changed.
- `NotFound`: there is no value and the ref has no default.
- `InvalidValue`, `InvalidName`, `WrongKind`, `ValueTooLarge`, `CounterOverflow`: the caller's mistakes, raised before
  or instead of any change.
"""


class DRefError(Exception):
    """The base class of dref_django's public exceptions."""


class Conflict(DRefError):
    """Your change was not applied because of another writer, usually one that changed the value after you read it."""


class OutcomeUnknown(DRefError):
    """A change may or may not have been applied, usually because the backend's reply was lost.

    It is not retried automatically, because that could apply it twice. Read the value to decide what to do. The
    attribute `name` is the name of an affected ref or other entry, or "".
    """

    def __init__(self, message: str, *, name: str = "") -> None:
        super().__init__(message)
        self.name = name


class Unavailable(DRefError):
    """The operation failed, usually because the backend couldn't be reached within `TIMEOUT`. Nothing was changed.

    There are a few exceptions, such as a `once` job whose body has already succeeded. docs/reference/guarantees.md
    lists them.
    """


class Unsupported(Unavailable):
    """The backend doesn't support this operation, for example because it hasn't been migrated or upgraded yet.

    Nothing was changed. The message says how to fix the problem.
    """


class LockTimeout(DRefError, TimeoutError):
    """The lock could not be acquired within `timeout` seconds, or the wait was ended early because of a deadlock."""


class LockLost(DRefError):
    """You don't hold the lock, for example because it expired or was released by force. Another process may hold it."""


class LimitTimeout(DRefError, TimeoutError):
    """The rate limit won't allow the call within the `timeout` of `Limit.wait`.

    The attribute `retry_after` is the number of seconds to wait before trying again.
    """

    retry_after: float = 0.0


class OutOfBounds(DRefError):
    """The change would take a counter below its `floor` or above its `ceiling`, so it was not applied.

    The attribute `value` is the counter's current value.
    """

    value: int = 0


class NotFound(DRefError, LookupError):
    """There is no value to return, for example because a ref has neither a stored value nor a default."""


class InvalidName(DRefError, ValueError):
    """A name can't be used, for example because it is empty, too long, or has control characters or invalid Unicode."""


class InvalidValue(DRefError, TypeError):
    """A value fails a type check or validation, or can't be encoded or decoded. The message says what is wrong."""


class ValueTooLarge(DRefError, ValueError):
    """The encoded data exceeds the backend's `MAX_VALUE_SIZE` setting or another size limit. Nothing was changed."""


class WrongKind(DRefError, TypeError):
    """The operation doesn't suit the stored value, as when you increment a ref that holds a string."""


class CounterOverflow(DRefError, OverflowError):
    """A value or an increment would not fit in a signed 64-bit integer. The counter or ref keeps its value."""
