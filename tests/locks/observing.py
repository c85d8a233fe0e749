"""Looks at a lock's handles, and at whether it is free or awaited."""

from typing import cast

from dref_django import backends
from dref_django.backends.flows import pages
from dref_django.core.commands import ScanLeases
from dref_django.locks.handle import LockHandle
from dref_django.locks.inspection import lock_info
from dref_django.locks.scope import LockHandles
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until


def is_free(name: str) -> bool:
    found = lock_info(name)
    return found is None or not (found.held or found.waiters)


def has_no_leases() -> bool:
    """Whether no lease is held or awaited, not even one that `locks()` hides."""
    return not any(pages(backends.get_backend(), ScanLeases()))


def together(held: LockHandle) -> LockHandles:
    return cast("LockHandles", held)


def until_awaited(name: str, waiters: int = 1) -> None:
    """Returns when so many wait for the lock."""

    def awaited() -> bool:
        found = lock_info(name)
        return found is not None and found.waiters == waiters

    wait_until(awaited, f"{waiters} waiters for {name!r}", PATIENCE)


def until_free(name: str) -> None:
    wait_until(lambda: is_free(name), f"{name!r} to be free", PATIENCE)
