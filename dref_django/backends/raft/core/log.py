"""The log since the snapshot, in memory, and how much of it is on disk, committed and applied."""

from collections.abc import Iterable, Sequence

from .messages import LogEntry, Snapshot

ENTRY_OVERHEAD = 16
"""Bytes that each entry counts in addition to its data, so that limits also apply to empty entries."""


class RaftLog:
    """The Raft log in memory: entries `base + 1 ... last_index`. Only one batch at a time is being written to disk.

    Invariants: base <= applied <= commit <= last_index; persisted <= offered <= last_index; what is committed is never
    truncated. After `restore`, the state machine lags behind `base` until the driver has loaded the snapshot.
    """

    def __init__(self, snapshot: Snapshot | None, entries: Sequence[LogEntry], commit: int) -> None:
        at = snapshot.index if snapshot else 0
        if entries and entries[0].index <= at:
            # Entries that the snapshot covers were kept for slow followers. The oldest becomes the base, because the
            # term of its predecessor is no longer known.
            self.base, self.base_term = entries[0].index, entries[0].term
            self.entries = list(entries[1:])
        else:
            self.base, self.base_term = at, snapshot.term if snapshot else 0
            self.entries = list(entries)
        last = self.last_index
        self.commit = max(commit, at)
        self.applied = at
        """The last index given to the driver to apply; the state machine itself may be one batch behind."""
        self.persisted = last
        """The last durable index."""
        self.offered = last
        """The last index given to the driver to write."""
        self.truncated: int | None = None
        """The index from which entries must be deleted from the disk, or None."""

    @property
    def last_index(self) -> int:
        return self.base + len(self.entries)

    @property
    def last_term(self) -> int:
        return self.entries[-1].term if self.entries else self.base_term

    def term_at(self, index: int) -> int | None:
        """Returns the term at `index`, or None if the log lacks that entry. The last compacted entry's term is kept."""
        at = index - self.base
        if at > 0:
            return self.entries[at - 1].term if at <= len(self.entries) else None
        return self.base_term if at == 0 else None

    def append(self, entries: Iterable[LogEntry]) -> None:
        self.entries.extend(entries)

    def truncate(self, index: int) -> None:
        """Removes the entries from `index` on."""
        if index <= self.commit:
            raise AssertionError(f"entry {index} is committed (up to {self.commit}) and cannot be truncated")
        del self.entries[index - self.base - 1 :]
        if index <= self.offered:
            self.truncated = index if self.truncated is None else min(self.truncated, index)
            self.offered = index - 1
            self.persisted = min(self.persisted, index - 1)

    def slice(self, first: int, max_bytes: int) -> tuple[LogEntry, ...]:
        """Returns the entries from `first` on, up to `max_bytes` in total, but the first one even if it is larger."""
        entries = self.entries
        start = end = first - self.base - 1
        size = 0
        while end < len(entries):
            size += len(entries[end].data) + ENTRY_OVERHEAD
            if size > max_bytes and end > start:
                break
            end += 1
        return tuple(entries[start:end])

    def between(self, after: int, until: int) -> tuple[LogEntry, ...]:
        """Returns the entries after index `after`, up to and including `until`."""
        return tuple(self.entries[after - self.base : until - self.base])

    def last_agreement(self, index: int, term: int) -> tuple[int, int]:
        """Returns the last (index, term) at which this log could match another log that has `term` at `index`.

        That is the last entry up to `index` whose term is at most `term`. If there is none, returns the last compacted
        entry's index and term, or (index, 0) for an index before that.
        """
        index = min(index, self.last_index)
        while index > self.base and self.entries[index - self.base - 1].term > term:
            index -= 1
        return (index, self.term_at(index) or 0) if index >= self.base else (index, 0)

    def is_up_to_date(self, last_index: int, last_term: int) -> bool:
        """Whether a log with this last index and term is at least as up to date as this log (section 3.6.1)."""
        own = self.last_term
        return last_term > own or (last_term == own and last_index >= self.last_index)

    def compact(self, index: int) -> None:
        """Drops the entries up to `index`, which must have been applied."""
        if index > self.base:
            self.base_term = self.term_at(index) or 0
            del self.entries[: index - self.base]
            self.base = index

    def restore(self, snapshot: Snapshot) -> None:
        """Replaces the whole Raft log with the snapshot, which counts as durable only once it is reported as saved."""
        self.entries.clear()
        self.base, self.base_term = snapshot.index, snapshot.term
        self.commit = self.applied = self.offered = snapshot.index
        self.persisted = min(self.persisted, snapshot.index)
        self.truncated = snapshot.index + 1
