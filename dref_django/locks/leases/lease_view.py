"""Works out from a lock's leases who holds the lock and who waits for it.

Most locks are one lease. A semaphore or read-write lock has a gate, the lease with the lock's own name, and below that
name a lease for each permit or reader. The gate's holder is the first waiter, unless it is a writer without readers.
"""

import json
from collections.abc import Sequence
from dataclasses import fields, replace
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from dref_django.core.commands import LeaseInfo
from dref_django.core.names import GROUP_SEPARATOR
from dref_django.locks.info import Holder, LockInfo, Waiter

from .waiters import details_of

_SHARED: Final = ("semaphore:", "rwlock:")


def is_shared(lease: str) -> bool:
    """Whether the lease is part of a semaphore or read-write lock."""
    return lease.startswith(_SHARED)


def lock_of(lease: str) -> str:
    """Returns "kind:name" of the lock that the lease is part of. The leases of one lock sort next to each other."""
    return lease.partition(GROUP_SEPARATOR)[0] if is_shared(lease) else lease


class Roles(NamedTuple):
    """The leases of one lock, by what they mean."""

    holders: list[LeaseInfo]
    """The leases of the callers that have the lock, oldest first."""
    kept: list[LeaseInfo]
    """The leases that `at_least` keeps taken after their holders have left."""
    first: LeaseInfo | None = None
    """The gate, if a waiter holds it."""
    is_stalled: bool = False
    """Whether that waiter is in no queue of a permit or reader. A live one is, except for a round trip."""


def roles_of(leases: Sequence[LeaseInfo]) -> Roles:
    """Sorts the leases of one lock, which must be in the order of their names, by what they mean."""
    held = sorted((lease for lease in leases if lease.owner), key=lambda lease: lease.since)
    kept = [lease for lease in leases if not lease.owner and lease.left]
    gate = leases[0]
    if not is_shared(gate.name) or gate.name != lock_of(gate.name) or not gate.owner:
        return Roles(held, kept)
    others = [lease for lease in held if lease is not gate]
    if gate.name.startswith("semaphore:"):
        if any(lease.owner == gate.owner for lease in others):  # it has its permit, and is about to leave the gate
            return Roles(others, kept)
    else:
        # A reader takes its lease before it knows that the gate is closed, and a writer takes those of past readers.
        others = [
            lease
            for lease in others
            if lease.owner != gate.owner and (lease.since <= gate.since or gate.owner in lease.waiters)
        ]
        if not others and details_of(gate.owner).get("mode") != "read":
            return Roles([gate], kept)
    return Roles(others, kept, gate, is_stalled=not any(gate.owner in lease.waiters for lease in leases))


def combined(leases: Sequence[LeaseInfo]) -> LockInfo:
    """Describes a lock, given its leases in the order of their names."""
    name = lock_of(leases[0].name)
    roles = roles_of(leases)
    queue = leases[0].waiters if leases[0].name == name else ()
    waiting = [_waiter(name, details_of(owner)) for owner in queue]
    if roles.first is not None:
        first = _waiter(name, details_of(roles.first.owner) or _details_of_holder(roles.first))
        waiting.insert(0, replace(first, token=roles.first.token if roles.is_stalled else None))
    if roles.holders:
        shown = roles.holders[0]
    else:
        left = min((lease.left for lease in roles.kept), default=0)
        shown = leases[0]._replace(owner="", meta="", left=left)
    return replace(
        lock_info_of(shown._replace(name=name)),
        holders=tuple(map(_holder, roles.holders)),
        waiting=tuple(waiting),
        waiters=len(waiting),
    )


def lock_info_of(row: LeaseInfo) -> LockInfo:
    """Describes the holder of a single lease. It leaves `holders` and `waiting` empty."""
    kind, _, name = row.name.partition(":")
    try:
        meta = json.loads(row.meta) if row.meta else {}
    except ValueError:
        meta = {}
    if not isinstance(meta, dict):
        meta = {}
    return LockInfo(
        kind=kind,
        name=name,
        held=bool(row.owner),
        token=row.token,
        since=_moment(row.since),
        left=row.left / 1e6,
        host=str(meta.pop("host", "")),
        pid=meta.pop("pid", None),
        thread=str(meta.pop("thread", "")),
        waiters=len(row.waiters),
        function=str(meta.pop("function", "")),
        file=str(meta.pop("file", "")),
        line=meta.pop("line", None),
        ttl=meta.pop("ttl", None),
        inherited=bool(meta.pop("inherited", False)),
        meta=meta,
    )


def _holder(lease: LeaseInfo) -> Holder:
    info = lock_info_of(lease)
    mode = ""
    if info.kind == "rwlock":
        mode = "read" if GROUP_SEPARATOR in info.name else "write"
    shared = {field.name: getattr(info, field.name) for field in fields(Holder) if field.name != "mode"}
    return Holder(mode=mode, **shared)


def _details_of_holder(gate: LeaseInfo) -> dict[str, Any]:
    """Describes a waiter that found the gate free, or that has no details in its id, by the gate's own metadata."""
    info = lock_info_of(gate)
    names = ("host", "pid", "thread", "function", "file", "line")
    return {"since": gate.since} | {name: getattr(info, name) for name in names}


def _waiter(lock: str, details: dict[str, Any]) -> Waiter:
    if not details:
        return Waiter()
    mode = "write" if lock.startswith("rwlock:") else ""  # readers name their mode
    return Waiter(**{"mode": mode, **details, "since": _moment(details["since"])})


def _moment(microseconds: int) -> datetime:
    return datetime.fromtimestamp(microseconds / 1e6, UTC)
