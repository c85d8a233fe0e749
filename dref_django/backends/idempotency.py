"""Makes the idempotency keys of changes."""

import os

from dref_django.core.commands import OP_ID_SIZE


def new_idempotency_key() -> bytes:
    """Returns a key for a mutation. After a lost reply, the key proves that the change was applied (`retry.py`)."""
    # Not a counter or `random`: copies of a virtual machine's snapshot would take each other's changes for their own.
    return os.urandom(OP_ID_SIZE)
