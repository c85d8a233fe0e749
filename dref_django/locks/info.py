"""What the inspection of a lock returns: the lock, its holders and its waiters."""

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any


@dataclass(frozen=True, slots=True)
class Holder:
    """One holder of a lock.

    `name` identifies its permit or read lock for `break_lock()`. `mode` is "read" or "write" for a read-write lock, and
    otherwise "". The other attributes are those of `LockInfo`.
    """

    name: str
    mode: str
    token: int
    since: datetime
    left: float
    host: str
    pid: int | None
    thread: str
    function: str
    file: str
    line: int | None
    ttl: float | None
    inherited: bool

    @property
    def held_for(self) -> float:
        """Seconds since the lock was acquired, by this host's clock."""
        return _seconds_since(self.since)

    @property
    def renewing(self) -> bool | None:
        """Whether the holder has been renewing its lease on time. None if that is unknown."""
        return _is_renewing(self)


@dataclass(frozen=True, slots=True)
class Waiter:
    """One caller that waits for a lock.

    `since` is when it began to wait, by its own host's clock. `mode` and the attributes that name its process and code
    are those of `Holder`. All are "" or None if the waiter has not described itself.

    `token` is set if it is first in the queue of a semaphore or read-write lock, but has stopped asking for the lock.
    It then blocks the others until its `ttl` has passed, or you pass that token to `break_lock()`.
    """

    since: datetime | None = None
    mode: str = ""
    host: str = ""
    pid: int | None = None
    thread: str = ""
    function: str = ""
    file: str = ""
    line: int | None = None
    token: int | None = None

    @property
    def waiting_for(self) -> float | None:
        """Seconds since the wait began, by this host's clock. None if that is unknown."""
        return None if self.since is None else _seconds_since(self.since)


@dataclass(frozen=True, slots=True)
class LockInfo:
    """Information about one lock that is held or awaited.

    `kind` is, for example, "lock", "election" or "ref" (a ref's own lock). `holders` has a `Holder` for each holder,
    oldest first. `waiting` has a `Waiter` for each caller in the queue, in order, and `waiters` is their number.
    `held` is False if the lock is free but awaited, or kept by `at_least` after its holder left.

    The other attributes describe the oldest holder. `since` is when it acquired the lock, by the server's clock.
    `left` is the seconds until the lease expires unless it is renewed.
    `function`, `file` and `line` name the code that took the lock, or the decorated function. `ttl` is the full length
    of the lease in seconds. These four are "" or None if the holder has not stored them.
    `inherited` is True if a single-node Raft cluster has restarted since the lease was last renewed.
    """

    kind: str
    name: str
    held: bool
    token: int
    since: datetime
    left: float
    host: str
    pid: int | None
    thread: str
    waiters: int
    meta: dict[str, Any]
    function: str = ""
    file: str = ""
    line: int | None = None
    ttl: float | None = None
    inherited: bool = False
    holders: tuple[Holder, ...] = ()
    waiting: tuple[Waiter, ...] = ()

    @property
    def held_for(self) -> float:
        """Seconds since the lock was acquired, by this host's clock; 0 if the lock is not held."""
        return _seconds_since(self.since) if self.held else 0.0

    @property
    def renewing(self) -> bool | None:
        """Whether the holder has been renewing the lease on time. None if that is unknown.

        It is False once only half of `ttl` is left, which also happens when the lock nears its `at_most` limit.
        """
        return _is_renewing(self)


def _seconds_since(moment: datetime) -> float:
    return max((datetime.now(UTC) - moment).total_seconds(), 0.0)


def _is_renewing(lease: Holder | LockInfo) -> bool | None:
    if lease.ttl is None:
        return None
    # A renewal is due when a third of the lease has passed. Allow it to be a little late.
    if lease.left <= lease.ttl / 2:
        return False
    return None if lease.inherited else True
