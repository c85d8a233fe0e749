"""A process that runs one scenario, beside a healthy process of the same site."""

import json
import logging.handlers
import marshal
import multiprocessing
import os
import signal
import sys
import types
from collections import Counter
from contextlib import suppress

import django
from django.conf import settings
from django.db import OperationalError

from dref_django import OutcomeUnknown, Unavailable
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

from .shortage import Shortage

REFUSALS = (Unavailable, RuntimeError, OSError, ImportError, OperationalError)
"""What a call may raise during a shortage. It must then have changed nothing."""
MOST_REPEATS = 5
"""How often one shortage may log the same warning, apart from once per call that raises."""


def configure(backend, databases):
    settings.configure(
        SECRET_KEY="only-for-tests",
        ALLOWED_HOSTS=["testserver"],
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "dref_django", "tests.faults.shortages"],
        ROOT_URLCONF="dref_django.urls",
        TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates"}],
        DEFAULT_AUTO_FIELD="django.db.models.AutoField",
        DATABASES=databases,
        DREF_BACKEND=backend,
        DREF_POLICY="tests.faults.shortages.pages.Everybody",
    )
    django.setup()


class ScenarioSite:
    """What a scenario can do besides calling the package."""

    def __init__(self, heals_at_next_use):
        self.refused_calls = 0
        self._heals_at_next_use = heals_at_next_use
        self._pipe, theirs = multiprocessing.Pipe()
        self._other = os.fork()
        if not self._other:
            self._pipe.close()
            settings.DREF_BACKEND["TIMEOUT"] = PATIENCE
            _serve(theirs)
        theirs.close()

    def elsewhere(self, function):
        """Calls a function without a closure in the healthy process, and returns its result."""
        self._pipe.send((function.__module__, marshal.dumps(function.__code__)))
        return self._pipe.recv()

    def kill_other(self):
        os.kill(self._other, signal.SIGKILL)

    def repeat(self, function):
        """Calls the function until it is not refused, and returns its result."""
        outcomes = [None]

        def succeeds():
            try:
                outcomes[0] = function()
            except REFUSALS as error:
                outcomes[0] = repr(error)
                self.refused_calls += 1
                return False
            return True

        try:
            wait_until(succeeds, "a call that succeeds", PATIENCE)
        except TimeoutError:
            raise AssertionError(f"the call still raises {outcomes[0]}") from None
        return outcomes[0]

    def until(self, condition, next_use=None):
        """Waits for the condition. Calls `next_use` meanwhile only if the place is known to need that."""

        def holds():
            if next_use and self._heals_at_next_use:
                self.repeat(next_use)
            return condition()

        wait_until(holds, "healing", PATIENCE)


def _serve(pipe):
    with suppress(EOFError):
        while True:
            module, code = pipe.recv()
            pipe.send(types.FunctionType(marshal.loads(code), vars(sys.modules[module]))())  # noqa: S302
    os._exit(0)


def main(name, place, heals_at_next_use, backend, databases):
    """Runs the scenario with a shortage from `place` on, and prints the places that it has reached until then."""
    configure(backend, databases)
    from .scenarios import SCENARIOS

    site = ScenarioSite(heals_at_next_use)
    log = logging.handlers.BufferingHandler(sys.maxsize)
    logging.basicConfig(handlers=[log, logging.StreamHandler()])
    shortage = Shortage(place, seconds=backend["TIMEOUT"] + 0.5)
    steps = SCENARIOS[name](site)
    try:
        next(steps)
        shortage.watch()
        next(steps)
        shortage.finish()
        next(steps, None)
    except OutcomeUnknown:  # the machine is too busy for this TIMEOUT, and no result can be expected
        print("null", flush=True)
        os._exit(0)
    repeats = Counter(record.msg for record in log.buffer)
    assert max(repeats.values(), default=0) <= MOST_REPEATS * backend["TIMEOUT"] + site.refused_calls, repeats
    print(json.dumps(sorted(shortage.places)), flush=True)
    os._exit(0)
