"""Keeps versions and fencing tokens increasing when data moves to another store.

Both are at least the time of the server that gives them out. A store forgets a free lock after an hour, while a fenced
row remembers its token for ever. So tokens cannot be copied lock by lock: the target's clock has to pass them all.
"""

import time
from collections.abc import Callable
from typing import Final

from dref_django.backends import Backend
from dref_django.backends.flows import pages
from dref_django.core.commands import ScanLeases

WAIT: Final = 60.0
"""Seconds to wait for a clock that is behind."""
CONSEQUENCE: Final = "versions and fencing tokens are lower than earlier ones, so fenced rows reject changes"


def highest_token(backend: Backend) -> int:
    """Returns the server's time or, if that is higher, the highest fencing token of a held lock. A token can be higher
    after the clock was turned back."""
    held: list[int] = [lease.token for page in pages(backend, ScanLeases()) for lease in page]
    return max([*backend.server_times(), *held])


def wait_until_past(backend: Backend, highest: int, wait: float, warn: Callable[[str], None]) -> float:
    """Waits until the server's clock has passed `highest`, and returns 0.

    If that would take more than `wait` seconds, returns at once by how many seconds the clock is behind.
    """
    while (behind := (highest - min(backend.server_times())) / 1e6) > 0:
        pause = max(behind, 0.01)
        if pause > wait:
            return behind
        warn(f"Waiting {pause:.2f} s for the target's clock, so that versions and fencing tokens keep increasing.")
        time.sleep(pause)
        wait -= pause
    return 0.0
