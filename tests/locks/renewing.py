"""Real renewals without a short lease, which a busy machine would let run out."""

import pytest

from dref_django.locks.handle import LockHandle
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until


def renew_often(patch: pytest.MonkeyPatch, ttl: float = FOR_EVER) -> None:
    """Leases of this `ttl` are renewed twenty times a second."""
    for module in ("handle", "leases.renewal"):
        patch.setattr(f"dref_django.locks.{module}.RENEWALS", 20 * ttl)


def until_renewed(held: LockHandle, times: int = 1) -> None:
    for _ in range(times):
        before = held.deadline()
        wait_until(lambda: held.deadline() > before, "a renewal", PATIENCE)  # noqa: B023
