"""Tells whether two processes that ran a node one after the other can compare their monotonic clocks.

On Linux, that clock counts from the boot, and setting the time does not move it. A wrong "no" keeps a dead holder's
lease for longer, but a wrong "yes" could end the lease of a live one. So every doubt is a "no".
"""

from pathlib import Path
from typing import Final

from dref_django.backends.raft.disk.directory import give_to_owner

from . import clock
from .host_lock import boot_id

STAMP_FILE: Final = "node.stamp"
PROC: Final = Path("/proc")


def clock_id(database: Path) -> str:
    """Returns an id of this process's monotonic clock and of the file `database`, or "" if the system cannot tell."""
    boot = boot_id()
    if not boot:
        return ""
    try:
        return f"{boot} {_namespace_offsets()} {_shift()} {_file_id(database)}"
    except OSError, ValueError:
        return ""


def _namespace_offsets() -> str:
    """Returns the clock offsets of this process's time namespace. A container has its host's boot id, but its clock may
    be shifted."""
    try:
        offsets = (PROC / "self/timens_offsets").read_text()
    except FileNotFoundError:  # this kernel has no time namespaces
        return ""
    if (PROC / "self/ns/time").readlink() != (PROC / "self/ns/time_for_children").readlink():
        raise ValueError("the offsets are those of this process's children")
    return " ".join(offsets.split())


def _shift() -> int:
    """Returns the seconds by which a library such as libfaketime has moved this process's clock from the kernel's."""
    uptime, _ = (PROC / "uptime").read_text().split()
    return round(clock.monotonic() / 1e6 - float(uptime))


def _file_id(database: Path) -> str:
    """Returns an id of the database file. A copy needs another id, as it lacks the original's later lease renewals.

    Inode numbers are reused, so the id also has the change time of `STAMP_FILE`, which no copy can preserve.
    """
    stamp = database.with_name(STAMP_FILE)
    if not stamp.exists():
        stamp.touch(0o600, exist_ok=False)
        give_to_owner(stamp.parent)  # now, because it sets the change time
    return f"{database.stat().st_ino} {stamp.stat().st_ctime_ns}"
