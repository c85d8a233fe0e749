"""A mutex that a task's time limit cannot leave locked.

A signal handler or another thread raises that limit's exception after any call of a function written in C. Since
Python 3.14, `with lock:` is such a call, and the block that would release the lock has not begun by then.
"""

from __future__ import annotations

import sys
import threading
from contextlib import suppress
from operator import attrgetter
from typing import Any, Final

from . import cooperative
from .gevent_patch import SERVER_PATCHES, expects_greenlets

NEEDS_GUARD: Final = sys.version_info >= (3, 14)


def new_mutex(*, reentrant: bool = False) -> threading.Lock:
    """Returns a lock that a Celery time limit cannot leave locked, for `with` blocks that a project's threads enter."""
    # Each acquisition of a distributed lock comes here, so the usual case calls no Python function, not even `cast`.
    mutex: Any
    if SERVER_PATCHES or ("gevent.monkey" in sys.modules and expects_greenlets()):
        mutex = cooperative.Mutex()
    elif NEEDS_GUARD:
        mutex = _GuardedMutex()
    elif reentrant:
        mutex = threading.RLock()
    else:
        mutex = threading.Lock()
    return mutex  # type: ignore[no-any-return]


def new_condition(mutex: Any) -> threading.Condition | cooperative.Condition:
    """Returns a condition variable for a mutex from `new_mutex`. Use the mutex itself in `with`: see `futures.py`."""
    if isinstance(mutex, cooperative.Mutex):
        return cooperative.Condition(mutex)
    return threading.Condition(mutex)


def guarded_enter(lock: Any) -> None:
    """Acquires an `RLock`, and releases it again if an exception, such as a task's time limit, interrupts that.

    It is safe as `__enter__`, because such an exception cannot arrive while a Python function returns to its caller.
    """
    try:
        lock.acquire()
    except BaseException:
        with suppress(RuntimeError):  # the exception came before the lock was acquired
            lock.release()
        raise


class _GuardedMutex:
    """A mutex that is not left locked when a task queue, such as Celery, interrupts a task at its time limit.

    It always uses an `RLock`, because only that knows whether this thread holds it.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self.acquire = self._lock.acquire
        self.release = self._lock.release

    __enter__ = guarded_enter
    __exit__ = property(attrgetter("_lock.__exit__"))  # one written in Python could be interrupted before it starts

    def __getattr__(self, name: str) -> Any:
        """Delegates to the `RLock`, for the private methods that `threading.Condition` calls on its lock."""
        return getattr(self._lock, name)
