"""Tells a backend which threads do work that no caller waits for, such as notifications and checks for data loss."""

from __future__ import annotations

import threading


class _ThisThread(threading.local):
    # Not a context variable: the tasks that such a thread starts on the background loop would inherit it.
    is_housekeeping = False


this_thread = _ThisThread()
