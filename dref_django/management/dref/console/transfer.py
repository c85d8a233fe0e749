"""What `backup`, `restore` and `copy` share: progress, warnings, exit codes, and an orderly end on SIGTERM."""

import signal
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from django.core.management.base import CommandError

from dref_django.backups.entries import EmptySource, TransferRefused
from dref_django.core.progress import progress_printer

from . import exits
from .signals import handling
from .steps import MultiStepCommand


def ending_with(handler: Callable[[int, Any], object]) -> AbstractContextManager[None]:
    """Installs `handler` for Ctrl-C and SIGTERM within a `with` block.

    Does nothing outside the main thread, as when a schedule uses `call_command`.
    """
    if threading.current_thread() is not threading.main_thread():
        return nullcontext()
    return handling((signal.SIGINT, signal.SIGTERM), handler)


class TransferCommand(MultiStepCommand):
    refused = ""
    """A sentence that is appended to the error message when the transfer is rejected, or its file cannot be used."""

    def transfer(self, options: dict[str, Any]) -> None:
        raise NotImplementedError

    def handle(self, *args: Any, **options: Any) -> None:
        def show(line: str) -> None:
            if options["verbosity"]:
                self.stderr.write(line, str)

        self.progress = progress_printer(show)
        try:
            with ending_with(signal.default_int_handler):
                self.transfer(options)
        except (TransferRefused, OSError) as error:
            code = exits.NO if isinstance(error, EmptySource) else exits.USAGE
            raise CommandError(f"{str(error).rstrip('.')}. {self.refused}".strip(), returncode=code) from error
        except KeyboardInterrupt:
            raise CommandError(
                "Interrupted before it finished. Run it again.", returncode=exits.OUTCOME_UNKNOWN
            ) from None

    def warn(self, text: str) -> None:
        self.stderr.write(text, self.style.WARNING)
