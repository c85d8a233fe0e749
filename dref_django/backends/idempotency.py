"""Makes the idempotency keys of changes."""

from __future__ import annotations

import itertools
import secrets

from dref_django.core.commands import OP_ID_SIZE
from dref_django.core.process import lifecycle


def new_idempotency_key() -> bytes:
    """Returns a key for a mutation. After a lost reply, the key proves that the change was applied (`retry.py`).

    Keys need only differ from the few that an entry remembers. Each process counts up from a random 64-bit number.
    """
    if not lifecycle.same_process[0]:
        lifecycle.current_pid()  # reseeds the counter in a child that has not run the fork hooks
    return (next(_numbers) % 2**64).to_bytes(OP_ID_SIZE, "big")


def _count_anew() -> None:
    global _numbers
    _numbers = itertools.count(secrets.randbits(64))


_numbers: itertools.count[int]
_count_anew()
lifecycle.register(lifecycle.Stage.PROCESS, after_fork=_count_anew)
