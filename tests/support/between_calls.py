"""Imitates another thread that gets its turn whenever a Python function begins or ends."""

import sys
from contextlib import contextmanager


@contextmanager
def between_calls(act):
    """Runs `act` at the start and end of each Python function that this thread calls in the block."""

    def profile(frame, event, argument):
        if event in ("call", "return"):
            act()

    before = sys.getprofile()
    sys.setprofile(profile)
    try:
        yield
    finally:
        sys.setprofile(before)
