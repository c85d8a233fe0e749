"""What must hold in every schedule. Scenarios increment one counter, so a lower value is an older one."""

import logging
import math
from dataclasses import dataclass

from dref_django.streams import callbacks
from dref_django.streams.hub import get_hub

from . import scheduler


@dataclass
class Watch:
    """A callback, receiver or stream, and the changes that it got since the last check."""

    kind: str
    close: object
    changes: list
    every: bool = False
    value: object = None  # the last one that it got, or that was stored when it had subscribed
    version: int = -1
    allowed: float = math.inf  # how many changes it may get; finite once it is closed


class Checks(logging.Handler):
    """Records what a run writes, reads and watches, and collects the symptoms of faults. A logged error is one."""

    def __init__(self, backend, name):
        super().__init__(logging.ERROR)
        self.backend = backend
        self.ref_name = name
        self.hub = get_hub(backend)
        self.symptoms = set()
        self.watches = []
        self.readers = {}
        self.written = 0  # the highest value that a finished call of this process has written, or read with get()
        self.only_increments = True
        self.had_outage = False

    def emit(self, record):
        error = record.exc_info[0].__name__ if record.exc_info else ""
        self.symptoms.add(f"logged: {record.getMessage():.70} {error}")

    def require(self, condition, symptom):
        if not condition:
            self.symptoms.add(symptom)

    def wrote(self, value):
        self.written = max(self.written, value)

    def read(self, kind, read):
        """Checks a read against the calls that had finished before it. `outcome` repeats it."""
        self.readers[kind] = read
        written = self.written
        value = int(read())
        if self.only_increments and (value or not self.had_outage):  # an outage may show the default
            self.require(value >= written, f"{kind} missed a write of this process")

    def at_each_line(self):
        """Checks the copy that one more thread would get right now, from `peek()` or from a row in an outage."""
        entry = self.hub.entries.get(self.ref_name) or self.hub.released.get(self.ref_name)
        if entry is not None and entry.near is not None and self.only_increments:
            self.require((entry.near.data or 0) >= self.written, "the near cache is behind a write of this process")

    def outcome(self, when):
        """Checks that all reads and open watches soon have the stored value. Rows keep theirs for a second."""
        scheduler.wait(seconds=3 if self.had_outage else 1.1)
        stored = self.backend.stored(self.ref_name)
        for watch in self.watches:
            self.require(len(watch.changes) <= watch.allowed, f"a {watch.kind} got changes after it was closed")
            while watch.changes:
                self._follow(watch, watch.changes.pop(0), when)
            self.require(watch.value == stored or not watch.close, f"a {watch.kind} missed the last change {when}")
        for kind, read in self.readers.items():
            self.require(int(read()) == stored, f"{kind} stays out of date {when}")
        self.require(not self.hub.listens or self.hub.status == "READY", f"the status stays STALE {when}")

    def _follow(self, watch, change, when):
        self.require(change.version != watch.version, f"a {watch.kind} got a change twice {when}")
        self.require(change.version >= watch.version, f"a {watch.kind} went back to an older version {when}")
        if watch.every and watch.value is not None and not change.gap:
            self.require(change.value <= watch.value + 1, f"a {watch.kind} with every=True skipped a change silently")
        watch.value = change.value or 0
        watch.version = change.version
        watch.allowed -= 1

    def nothing_is_left(self):
        """Checks that the process listens only for `peek()`, after all watches were closed."""
        scheduler.wait(seconds=1.1)
        entries = list(self.hub.entries.values())
        is_watching = callbacks._registered or self.hub.prefixes or any(entry.readers for entry in entries)
        self.require(not is_watching, "a subscription is left after all were closed")
        if self.hub.listens and not is_watching:
            peeked = {entry.name for entry in entries if entry.peeked}
            self.require(self.backend.listener._names == peeked, "the listener is subscribed to the wrong names")
        self.require(all(each.name != "consumer" for each in scheduler.runners), "a loop over a closed stream hangs")
