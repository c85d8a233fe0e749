"""What `backup`, `restore` and `copy` share: progress, warnings, exit codes, and an orderly end on SIGTERM."""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final

from django.core.management.base import BaseCommand, CommandError

from dref_django.backups.entries import EmptySource, TransferRefused

from . import exits
from .signals import handling

PROGRESS_EVERY: Final = 2.0
"""Seconds between two lines of progress."""


def ending_with(handler: Callable[[int, Any], object]) -> AbstractContextManager[None]:
    """Handles Ctrl-C and SIGTERM within the block, except where `call_command` runs in a thread, as in a schedule."""
    if threading.current_thread() is not threading.main_thread():
        return nullcontext()
    return handling((signal.SIGINT, signal.SIGTERM), handler)


class TransferCommand(BaseCommand):
    refused = ""
    """Added to the reason when the command refuses, or cannot use its file."""

    def transfer(self, options: dict[str, Any]) -> None:
        raise NotImplementedError

    def handle(self, *args: Any, **options: Any) -> None:
        self._shown_at = time.monotonic()
        self._is_quiet = options["verbosity"] == 0
        try:
            with ending_with(signal.default_int_handler):
                self.transfer(options)
        except (TransferRefused, OSError) as error:
            code = exits.NO if isinstance(error, EmptySource) else exits.USAGE
            raise CommandError(f"{str(error).rstrip('.')}. {self.refused}".strip(), returncode=code) from error
        except KeyboardInterrupt:
            raise CommandError("Interrupted before the end. Run it again.", returncode=exits.OUTCOME_UNKNOWN) from None

    def progress(self, done: str, count: int) -> None:
        if not self._is_quiet and (now := time.monotonic()) - self._shown_at >= PROGRESS_EVERY:
            self._shown_at = now
            self.stderr.write(f"{count:,} {done} ...", str)

    def warn(self, text: str) -> None:
        self.stderr.write(text, self.style.WARNING)
