"""Looks for mirrored tables in a project's other databases, without letting one that hangs stop the flusher."""

import logging
from collections.abc import Callable
from typing import Final

from django.db import connections

from dref_django.core.concurrency.threads import start_thread
from dref_django.core.concurrency.waker import Waker
from dref_django.core.process.fork_delays import delaying_forks

logger = logging.getLogger("dref_django")

TIMEOUT: Final = 2.0
"""Seconds to wait for the first answer of a database."""


class DatabaseProbe:
    """Checks whether a database has mirrored tables. It uses a thread, because Django has no timeout for connecting."""

    def __init__(self, alias: str, find_tables: Callable[[], object]) -> None:
        self.problem = ""
        """Why the database is skipped. Empty if it answers."""
        self._alias = alias
        self._find_tables = find_tables
        self._answer: bool | str = "it does not answer"
        """Whether the database has mirrored tables, or a string that says why that is unknown."""
        self._done: Waker | None = None

    def has_tables(self) -> bool:
        """Whether the last check found tables with mirrored columns. False if it failed, or none has finished yet.

        Starts a new check unless one is running. Only the first call waits for the result, for up to `TIMEOUT`.
        """
        is_first = self._done is None
        if self._done is None or self._done.is_set():
            self._done = Waker()
            if start_thread(self._ask, "dref-database-probe", self._done) is None:
                self._done.set()
        if is_first:
            self._done.wait(TIMEOUT)

        answer = self._answer
        if isinstance(answer, bool):
            self.problem = ""
            return answer
        if not self.problem:
            self.problem = f"mirrored columns in the database {self._alias!r}, if it has any, are not updated: {answer}"
            logger.warning("dref: %s", self.problem)
        return False

    def _ask(self, done: Waker) -> None:
        try:
            self._answer = bool(self._find_tables())
        except Exception as error:
            self._answer = f"{type(error).__name__}: {error}"
        finally:
            with delaying_forks(*connections.all(initialized_only=True)):
                connections.close_all()
            done.set()
