"""Reads a consistent snapshot of all entries, while the cluster goes on writing.

1. Subscribe to all changes. A node delivers them in the order of its log, and says so if it has left any out.
2. Scan the entries into a temporary file. Each page of the scan is read at a different time.
3. Write a marker, and wait for its notification. The marker's place in the log is the moment of the snapshot.
4. Bring each scanned row up to that moment with the changes that came before the marker.

This needs only what the nodes of every release know, and no node keeps a second copy of its store. The reader keeps the
changes of step 2 in memory.
"""

import heapq
import secrets
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import IO, Final

import msgpack

from dref_django.backends.contents import MARKERS, Contents, all_rows
from dref_django.backends.idempotency import new_idempotency_key
from dref_django.core.commands import ABSENT, Notice, Patch, Row, Write
from dref_django.core.concurrency.waker import Waker
from dref_django.core.names import grouped
from dref_django.core.store.splices import apply_splice
from dref_django.core.store.store import Event
from dref_django.exceptions import Unavailable

from .feeds import Subscriber
lazy from .backend import RaftBackend

TRIES: Final = 5
"""The most attempts at the scan. It restarts if it misses changes, as when the process that hosts the node ends."""


class Changes:
    """Collects the changes made during a scan of the whole store, so that the result can show one point in time.

    A write to the name `marker` ends the collection and sets that time. The callbacks run on the Raft thread.
    """

    def __init__(self) -> None:
        self.marker = grouped(secrets.token_hex(8), MARKERS)
        self.began, self.ended = Waker(), Waker()
        self.moment = 0
        """The time of the marker; 0 unless it has arrived, with all changes before it."""
        self.by_name: dict[str, list[Notice]] = {}

    def up(self, epoch: str) -> None:
        (self.ended if self.began.is_set() else self.began).set()

    def down(self, reason: str) -> None:
        if self.began.is_set():
            self.ended.set()

    def receive(self, events: Sequence[Event]) -> None:
        for event in events:
            if not isinstance(event, Notice) or not self.began.is_set() or self.ended.is_set():
                continue
            if event.name == self.marker:
                self.moment = event.version
                self.ended.set()
            elif event.patch is Patch.SPLICE:
                self.by_name.setdefault(event.name, []).append(event)
            else:
                self.by_name[event.name] = [event]

    def applied_to(self, scanned: Iterable[Row], scanned_at: int) -> Iterator[Row]:
        """Yields the entries from a scan of the store, updated with the changes that were made during that scan.

        The result shows the store at one point in time, `self.moment`.
        """
        changed = (Row(name, ABSENT, 0, None, None) for name in sorted(self.by_name))
        for name, rows in groupby(heapq.merge(scanned, changed, key=attrgetter("name")), attrgetter("name")):
            _, version, _, left, data = next(rows)  # the scanned one, if there is one
            counted_from = scanned_at
            for notice in self.by_name.get(name, ()):
                if notice.version <= version:
                    continue
                if notice.splice is None:
                    data = notice.data
                elif isinstance(data, bytes):
                    data = apply_splice(data, notice.splice)
                version, left, counted_from = notice.version, notice.left, notice.version
            if left is not None:
                left -= self.moment - counted_from
            if data is not None and (left is None or left > 0):
                yield Row(name, version, 8 if isinstance(data, int) else len(data), left, data)


@contextmanager
def read_contents(backend: RaftBackend) -> Iterator[Contents]:
    for _ in range(TRIES):
        with tempfile.TemporaryFile() as file:
            now = max(backend.server_times())
            changes = _scan(backend, now, file)
            if changes.moment:
                file.seek(0)
                scanned = map(Row._make, msgpack.Unpacker(file))
                yield Contents(changes.moment, changes.applied_to(scanned, now), is_one_moment=True)
                return
    raise Unavailable(
        f"{backend.params.setting}: the connection to the Raft cluster was interrupted during each of {TRIES} "
        "attempts to read a consistent snapshot of all refs. Nothing was changed. Try again when no workers are "
        "restarting."
    )


def _scan(backend: RaftBackend, now: int, file: IO[bytes]) -> Changes:
    """Writes all entries to `file`, and returns the changes that were made meanwhile.

    The result's `moment` attribute is 0 if some changes may be missing.
    """
    changes, attachment, timeout = Changes(), backend.attach(), backend.params.timeout
    # Not a feed: after an overrun it may deliver later changes before it reports that it has dropped some.
    subscriber = Subscriber(backend.params.key_prefix, changes.marker, changes.up, changes.down, changes.receive)
    attachment.post(partial(attachment.subscribe, subscriber, (), ("",), lambda: None))
    try:
        if changes.began.wait(timeout):
            file.writelines(map(msgpack.Packer().pack, all_rows(partial(backend.execute, now=now))))
            backend.execute([Write(changes.marker, 0, ttl=1, op=new_idempotency_key())])
            changes.ended.wait(timeout)
    finally:
        attachment.post(partial(attachment.remove_subscriber, subscriber))
    return changes
