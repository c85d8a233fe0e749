"""Signals at the start and end of a scheduled run, for cron monitors.

They are sent on the thread of the run, and the sender is the function or task. An error of a receiver is logged, and
does not affect the run.
"""

from __future__ import annotations

from typing import Any

from django.dispatch import Signal


class _NoCache(dict[Any, Any]):
    def get(self, key: Any, default: Any = None) -> Any:
        return default


class _JobSignal(Signal):
    """Takes any job as its sender, also one that cannot be hashed, such as a Celery signature.

    Django matches senders by identity. It hashes them only to look into a cache, even if that is switched off.
    """

    def __init__(self) -> None:
        super().__init__()
        self.sender_receivers_cache = _NoCache()


schedule_started = _JobSignal()
"""A scheduled run starts. Arguments: `name`, and `run`, which `current_run()` would return."""

schedule_finished = _JobSignal()
"""A scheduled run has ended. Arguments: `name`, `run`, `seconds`, and `error`: the exception, or None."""
