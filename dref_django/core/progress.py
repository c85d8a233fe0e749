"""Prints the progress of long-running work, for management commands and migrations."""

import time
from collections.abc import Callable
from typing import Final

INTERVAL: Final = 2.0
"""Seconds between two lines of progress."""


def progress_printer(write: Callable[[str], object]) -> Callable[[str, int], None]:
    """Returns a function like `progress("saved", 1200)`, which writes "1,200 saved ..." at most once per `INTERVAL`."""
    shown_at = time.monotonic()

    def progress(done: str, count: int) -> None:
        nonlocal shown_at
        if time.monotonic() - shown_at >= INTERVAL:
            shown_at = time.monotonic()
            write(f"{count:,} {done} ...")

    return progress
