"""Runs `manage.py dref run` in a real process."""

import json
import os

from dref_django.backends import Backend
from tests.support.forked import Python, module
from tests.support.patience import PATIENCE
from tests.support.processes import children, kill_family
from tests.support.servers import janitor


class Run:
    """One `manage.py dref run`, its watchdog and its command; all ended with the test."""

    def __init__(self, backend: Backend, *arguments: str) -> None:
        kind = type(backend)
        settings = {
            "BACKEND": f"{kind.__module__}.{kind.__qualname__}",
            "KEY_PREFIX": backend.params.key_prefix,
            "TIMEOUT": backend.params.timeout,
        }
        environment = {
            **os.environ,
            "DJANGO_SETTINGS_MODULE": "tests.management.settings",
            "DREF_TEST_BACKEND": json.dumps(settings | {"OPTIONS": dict(backend.params.options)}),
        }
        program = module("django", "dref", "run", *arguments)
        self.process = Python(program, env=environment, errors=True)
        janitor().watch_process(self.pid)

    @property
    def pid(self) -> int:
        return self.process.pid

    @property
    def watchdog(self) -> int | None:
        return next(iter(children(self.pid)), None)

    @property
    def command(self) -> int | None:
        return None if self.watchdog is None else next(iter(children(self.watchdog)), None)

    def ends(self) -> tuple[int | None, str, str]:
        """Exit code and what was printed."""
        out, err = self.process.communicate(timeout=PATIENCE)
        return self.process.returncode, out, err

    def close(self) -> None:
        if self.process.poll() is None:
            kill_family(self.pid)
        self.process.communicate(timeout=PATIENCE)
        janitor().forget_process(self.pid)
