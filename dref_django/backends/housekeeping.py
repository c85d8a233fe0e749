"""Tells a backend which threads do work that no caller waits for, such as notifications and checks for data loss."""

import threading
from typing import Final

HOUSEKEEPING_WAIT: Final = 0.2
"""Seconds for which a caller waits for a connection that a housekeeping thread is using. Its work takes one round trip,
while opening another connection takes several."""


class _ThisThread(threading.local):
    # Not a context variable: the tasks that such a thread starts on the background loop would inherit it.
    is_housekeeping = False


this_thread = _ThisThread()
