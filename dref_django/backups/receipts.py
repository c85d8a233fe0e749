"""Records in the target what `dref copy` has copied (its receipts), so that an interrupted copy can continue.

Each ref has a receipt, which is changed by compare-and-set in one batch with the ref. So a difference is added exactly
once, also if a reply is lost, the command is killed, or it runs twice at the same time.
"""

import json
import secrets
from typing import Any, NamedTuple, cast

from dref_django.backends import Backend
from dref_django.backends.contents import MARKERS, MOVE, all_rows
from dref_django.backends.idempotency import new_idempotency_key
from dref_django.backends.identity import store_id
from dref_django.core.commands import ABSENT, Add, Delete, Read, Reply, Status, Write
from dref_django.core.names import RESERVED, grouped, is_reserved
from dref_django.refs import bulk

from .entries import RECEIPT_SUFFIX, TransferRefused, apply, is_of_move


class Copied(NamedTuple):
    """The state of a source ref when it was last copied. `number` is its value, if that was an integer.

    For an internal entry that is in another slot than its receipt, `number` is its version in the target instead.
    """

    version: int
    number: int | None
    deadline: float | None
    """When the value expires, on this process's monotonic clock."""

    def has_expired(self, now: float) -> bool:
        return self.deadline is not None and self.deadline <= now


class Outdated(Exception):
    """Raised when the target's record of what was copied is newer than this process knows. Call `Receipts.load`."""


class Receipts:
    def __init__(self, source: Backend, target: Backend) -> None:
        self._source, self._target = source, target
        self._move: dict[str, Any] = {}
        self._versions: dict[str, int] = {}
        self._offset = 0.0  # from the monotonic clock to the target's
        self.copied: dict[str, Copied] = {}

    @property
    def overwrites(self) -> bool:
        """Whether `dref copy --overwrite` is in its first round of copying the refs, which replaces even counters."""
        return bool(self._move["overwrites"])

    def exist(self) -> bool:
        """Whether the target store records a `dref copy` from this source. False if the source has been restored or
        replaced since."""
        return self._read_move().get("source") == self._source_state()

    def begin(self, *, overwrite: bool) -> None:
        forget(self._target)
        move = {"id": secrets.token_hex(8), "source": self._source_state(), "overwrites": overwrite}
        bulk.apply(self._target, [Write(MOVE, json.dumps(move).encode(), ABSENT, op=new_idempotency_key())])

    def load(self) -> None:
        self.check()
        self._offset = max(self._target.server_times()) / 1e6 - self._source.clock.monotonic()
        copied, versions = {}, {}
        rows = (row for row in all_rows(self._target.execute, values=True) if row.name.endswith(RECEIPT_SUFFIX))
        for row in rows:
            name, version, number, deadline = json.loads(cast("bytes", row.data))
            copied[name] = Copied(version, number, None if deadline is None else deadline - self._offset)
            versions[name] = row.version
        self.copied, self._versions = copied, versions

    def check(self) -> None:
        move = self._read_move()
        if not move or (self._move and move["id"] != self._move["id"]):
            raise TransferRefused(
                "The target has lost its record of this move: it was emptied, replaced or cleared with --forget."
            )
        self._move = move

    def end_pass(self) -> None:
        self.check()
        if self.overwrites:
            data = json.dumps({**self._move, "overwrites": False}).encode()
            apply(self._target, [Write(MOVE, data, op=new_idempotency_key())])

    def send(self, changes: list[Add | Write | Delete], after: dict[str, Copied | None]) -> list[Status]:
        """Writes changes of one Redis Cluster slot to the target store, and returns the commands' statuses. `after`
        maps ref names to their new receipts, which it also writes; None deletes a receipt."""
        if changes and self._target.slot(changes[0].name) != self._target.slot(self._name_of(next(iter(after)))):
            # Internal records are never added to, so they may be copied twice. Their shard has its own clock.
            written = self._write_apart(changes)
            after = {name: copied and copied._replace(number=written.get(name)) for name, copied in after.items()}
            changes = []
        receipts = [self._change(name, copied) for name, copied in after.items()]
        replies = bulk.apply(self._target, [*changes, *receipts])
        statuses = [reply.status for reply in replies]
        if Status.CONFLICT in statuses:
            raise Outdated
        if set(statuses) == {Status.APPLIED}:
            for (name, copied), reply in zip(after.items(), replies[len(changes) :], strict=True):
                if copied is None:
                    del self.copied[name], self._versions[name]
                else:
                    self.copied[name], self._versions[name] = copied, reply.version
        return statuses

    def _write_apart(self, changes: list[Add | Write | Delete]) -> dict[str, int]:
        """Writes changes without their receipts, and returns their versions in the target."""
        replies = bulk.apply(self._target, changes)
        if any(reply.status is not Status.APPLIED for reply in replies):  # a write or deletion fails only by conflict
            raise Outdated
        return {change.name: reply.version for change, reply in zip(changes, replies, strict=True)}

    def has_own_change(self, name: str, found: Reply) -> bool:
        """Whether something else has changed the target's entry `name` since it was last copied. `found` is its state.

        Versions are the server's time, and a receipt is written right after its entry. So a higher version is later.
        """
        copied = self.copied.get(name)
        if found.data is None:
            return copied is not None and not copied.has_expired(self._source.clock.monotonic())
        if copied is None:
            return True
        written_apart = (copied.number or 0) if self._is_apart(name) else 0
        return found.version > max(self._versions[name], written_apart)

    def verify(self, names: list[str]) -> None:
        """Raises `Outdated` if another `dref copy` has changed the receipt of one of these refs."""
        replies = self._target.execute([Read(self._name_of(name)) for name in names])
        for name, reply in zip(names, replies, strict=True):
            if reply.expected_version != self._versions.get(name, ABSENT):
                raise Outdated

    def _is_apart(self, name: str) -> bool:
        return self._target.slot(name) != self._target.slot(self._name_of(name))

    def _name_of(self, name: str) -> str:
        """Returns the name of a ref's receipt.

        On Redis Cluster a receipt is in its ref's slot, but never in the reserved group of an internal entry, because
        such groups are scanned.
        """
        is_grouped = self._target.slot(name) is None or (name.startswith(RESERVED) and is_reserved(name))
        return grouped(name, MARKERS if is_grouped else None) + RECEIPT_SUFFIX

    def _change(self, name: str, copied: Copied | None) -> Write | Delete:
        """Returns the compare-and-set that stores `copied` as the receipt of the ref `name`, or deletes it for None."""
        receipt = self._name_of(name)
        expect = self._versions.get(name, ABSENT)
        if copied is None:
            return Delete(receipt, expect, new_idempotency_key())
        deadline = None if copied.deadline is None else copied.deadline + self._offset
        data = json.dumps([name, copied.version, copied.number, deadline]).encode()
        return Write(receipt, data, expect, op=new_idempotency_key())

    def _read_move(self) -> dict[str, Any]:
        (reply,) = self._target.execute([Read(MOVE)])
        return json.loads(reply.data) if isinstance(reply.data, bytes) else {}

    def _source_state(self) -> list[int]:
        # A restore or a copy into the source changes its store id or that id's version. A counter's difference from its
        # receipt is then no longer what was counted, and must not be added to the target.
        return [*store_id.lineage(self._source)[:1], self._source.execute([Read(store_id.ID)])[0].version]


def end_move(target: Backend) -> None:
    """Deletes the receipts of an earlier `dref copy` from `target`. Call it before you replace the target's values."""
    if target.execute([Read(MOVE)])[0].data is not None:
        forget(target)


def forget(target: Backend) -> int:
    """Deletes the target's record of what `dref copy` has copied, and returns the number of refs and logs in it."""
    apply(target, [Delete(MOVE, op=new_idempotency_key())])
    count = 0
    names = (row.name for row in all_rows(target.execute, values=False))
    for batch in bulk.batches(target, (Delete(name, op=new_idempotency_key()) for name in names if is_of_move(name))):
        apply(target, batch)
        count += sum(each.name.endswith(RECEIPT_SUFFIX) for each in batch)
    return count
