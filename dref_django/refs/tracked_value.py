"""Tracks a ref's value while changes to it are buffered and not yet written, as in a transaction."""

from copy import copy
from typing import Final

from dref_django.backends.idempotency import new_idempotency_key
from dref_django.core.commands import (
    KEEP,
    MUTATIONS,
    Check,
    Command,
    Data,
    Delete,
    Expire,
    Read,
    Reply,
    Status,
    Ttl,
    Write,
)
from dref_django.core.store.splices import make_splice
from dref_django.core.store.store import Store

UNREAD: Final = Reply(Status.APPLIED)
"""The placeholder for the stored value, when a transaction sets a ref that it has not read."""


class TrackedValue:
    """A ref whose changes are buffered, as in a transaction: the value that was read, and the changes since."""

    def __init__(self, name: str, seen: Reply, *, unread: bool = False) -> None:
        self.name = name
        self.seen = seen
        self.unread = unread
        """Whether the ref was set without having been read, so that whatever is stored gets replaced."""
        self.changed = False
        self._ttl: Ttl = KEEP
        # The store's clock stands still at the version that was read. So the time to live stays the same, and each
        # change inside has a version of its own, which compare-and-set needs.
        self._now = seen.version
        self._store = Store()
        if seen.data is not None:
            self._store.apply([Write(name, seen.data, ttl=seen.left)], self._now)

    def apply(self, command: Command) -> Reply:
        if isinstance(command, Read) and not self.changed:
            return self.seen
        (reply,), _ = self._store.apply([command], self._now)
        if isinstance(command, MUTATIONS) and reply.status is Status.APPLIED:
            self.changed = self.changed or not isinstance(command, Delete) or reply.existed
            if isinstance(command, Delete):
                self._ttl = None
            elif isinstance(command, (Write, Expire)) and command.ttl is not KEEP:
                self._ttl = command.ttl
        return reply

    def copy(self) -> TrackedValue:
        """Returns a copy that later changes do not affect."""
        copied = copy(self)
        copied._store = Store.load(self._store.dump())
        return copied

    @property
    def data(self) -> Data | None:
        return self.apply(Read(self.name)).data

    @property
    def is_known(self) -> bool:
        """Whether the transaction has read or set the value."""
        return self.changed or not self.unread

    def is_current(self, reply: Reply) -> bool:
        """Whether `reply`, from a later read, shows that the stored value is still the one this object began with."""
        return reply.version == self.seen.version or (not reply.existed and self.seen.data is None)

    def final_command(self) -> Command:
        """Returns the command that the commit sends for this ref: `Check` if unchanged, else `Write` or `Delete`."""
        data = self.data if self.changed else None
        stays_absent = data is None and self.seen.data is None and not self.unread
        if not self.changed or stays_absent:
            return Check(self.name, self.seen.expected_version)
        expect = None if self.unread else self.seen.expected_version
        if data is None:
            return Delete(self.name, expect, new_idempotency_key())
        splice = None
        if expect and isinstance(data, bytes) and isinstance(self.seen.data, bytes):
            splice = make_splice(self.seen.data, data)
        ttl = None if self.unread and self._ttl is KEEP else self._ttl
        return Write(self.name, data if splice is None else splice, expect, ttl, new_idempotency_key())
