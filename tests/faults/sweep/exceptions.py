"""The exceptions to the rules that the sweep checks. They are those that docs/reference/guarantees.md lists."""

from dataclasses import dataclass

from dref_django import OutcomeUnknown, Unavailable


@dataclass(frozen=True)
class Allowed:
    documented_as: str
    """Words from its item in the list of guarantees."""
    outcomes: tuple[type, ...] = ()
    """The types of the results with which the stored state may differ from the rule."""
    if_told: str = ""
    """A pattern that the error or the log must then contain."""
    is_repeatable: bool = False
    """Whether repeating the call must then leave the same state as one call without an outage."""


ONCE = Allowed("`once`", (Unavailable,), "has succeeded", is_repeatable=True)
ON_COMMIT = Allowed("`on_commit()`", (object,), "has committed, but|may have committed without")
SAVE = Allowed("`save()`", (Unavailable, OutcomeUnknown), "change_lost")
ORPHANS = Allowed("orphans", (object,), "dref prune")
FLUSH = Allowed("`flush()`", (Unavailable,), is_repeatable=True)
LEAVE = Allowed("`Presence.leave()`", (Unavailable,))
BUFFER = Allowed("`Series.delete()`", (Unavailable,), is_repeatable=True)
RELEASE = Allowed("releasing a lock", (Unavailable,), "is given up")
IN_PART = Allowed("in part", (OutcomeUnknown,), is_repeatable=True)
COMMAND = Allowed(
    "commandline.md#exit-codes", (Unavailable, OutcomeUnknown), "Cause: |cannot prove", is_repeatable=True
)
CLEAN_UP = Allowed("clean-up", (object,), "could not be (erased|deleted)|cannot prove")

# These two need a real server. Their tests are in tests/backends/.
REDIS_PERMISSION = Allowed("redis.md#permissions")
STANDBY = Allowed("postgres.md#locks-in-an-outage")
