"""Finds the places where the package takes a thread or a descriptor, and starts a shortage at one of them.

The limits and hooks affect the whole process, so use them only in a child.
"""

import resource
import selectors
import socket
import sys
import threading
import time
import traceback
from contextlib import ExitStack, contextmanager
from itertools import islice
from pathlib import Path

import dref_django
from dref_django.backends.postgres import deadlines
from tests.support.processes import no_threads

PACKAGE = f"{Path(dref_django.__file__).parent}/"
SHARED = ("core/concurrency/", "core/event_loop.py")
"""This code takes threads for others, so its callers name the place."""
AUDITED = {"open", "os.listdir", "os.scandir", "socket.__new__", "socket.getaddrinfo", "sqlite3.connect"}
UNAUDITED = [(socket, "socketpair"), (selectors.DefaultSelector, "__init__"), (deadlines, "_connect")]
"""These take descriptors without an audit event. The last one is where libpq does."""


@contextmanager
def limited(kind, most):
    before = resource.getrlimit(kind)
    resource.setrlimit(kind, (most, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(kind, before)


def no_descriptors():
    """Open descriptors keep working. A closed one cannot be had again, as when visitors take each free one."""
    return limited(resource.RLIMIT_NOFILE, 3)


def current_place(action):
    """Describes the two innermost calls of the package. Returns "" if it is not on the stack."""
    stack = [(frame.f_code, line) for frame, line in traceback.walk_stack(sys._getframe())]
    imports = [index for index, (code, _) in enumerate(stack) if code.co_filename.startswith("<frozen importlib")]
    if imports:  # all files of one import are one place
        action = "import"
        stack = stack[imports[-1] :]
    calls = (f"{code.co_filename}:{line} {code.co_name}" for code, line in stack)
    ours = [call.removeprefix(PACKAGE) for call in calls if call.startswith(PACKAGE)]
    callers = " < ".join(islice((call for call in ours if not call.startswith(SHARED)), 2))
    return f"{action} in {callers or ours[0]}" if ours else ""


class Shortage:
    """Records places after `watch()`. From `place` on, it refuses all threads or all descriptors for `seconds`."""

    def __init__(self, place, seconds):
        self.places = set()
        self.begun = threading.Event()
        self._place = place
        self._seconds = seconds
        self._first = threading.Lock()
        self._over = threading.Event()
        self._limit = ExitStack()

    def watch(self):
        threading.Thread(target=self._end_later, daemon=True).start()
        start = threading.Thread.start

        def watched_start(thread):
            if self._reach(f"thread {thread.name}", no_threads):
                raise RuntimeError("can't start new thread")
            start(thread)

        threading.Thread.start = watched_start
        sys.addaudithook(lambda event, _: event in AUDITED and self._reach(event, no_descriptors))
        for owner, name in UNAUDITED:
            setattr(owner, name, self._watched(getattr(owner, name)))

    def finish(self):
        """Waits for the end of the shortage, or prevents one that has not begun."""
        if not self._first.acquire(blocking=False):
            self._over.wait()

    def _watched(self, function):
        def watched(*args, **kwargs):
            self._reach(function.__qualname__, no_descriptors)
            return function(*args, **kwargs)

        return watched

    def _reach(self, action, limit):
        """Records the caller's place. Returns whether the shortage begins there."""
        if self._first.locked() or not (place := current_place(action)):
            return False
        self.places.add(place)
        if place != self._place or not self._first.acquire(blocking=False):
            return False
        self._limit.enter_context(limit())
        self.begun.set()
        return True

    def _end_later(self):
        self.begun.wait()
        time.sleep(self._seconds)  # the length of the fault
        self._limit.close()
        self._over.set()
