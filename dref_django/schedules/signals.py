"""Signals at the start and end of a scheduled run, for cron monitors.

They are sent on the thread of the run, and the sender is the function or task. An error of a receiver is logged, and
does not affect the run.
"""

from __future__ import annotations

from django.dispatch import Signal

schedule_started = Signal()
"""A scheduled run starts. Arguments: `name`, and `run`, which `current_run()` would return."""

schedule_finished = Signal()
"""A scheduled run has ended. Arguments: `name`, `run`, `seconds`, and `error`: the exception, or None."""
