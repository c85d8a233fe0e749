"""Runs an operation once for each of its requests and each kind of outage, and checks what its caller was told.

A run without an outage gives the states before and after the operation. In every other run:

- a normal return gives the same result, and leaves the state after;
- `Unavailable` leaves the state before, and repeating the call leaves the state after;
- `OutcomeUnknown` leaves one of the two states;
- a block's own exception is not replaced;
- no lease stays taken once the backend is back.
"""

import itertools
import re
from contextlib import contextmanager
from typing import NamedTuple

from dref_django import DRefError, OutcomeUnknown, Unavailable
from dref_django.core.commands import Read, Scan
from tests.faults.sweep.outages import InterruptibleMemory
from tests.support.kinds import installed
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until


class BlockError(Exception):
    """The exception of a user's block."""


class CleanRun(NamedTuple):
    """The states around a run without an outage."""

    before: object
    after: object

    def possible_states(self, result):
        if isinstance(result, Unavailable):
            return [self.before]
        if isinstance(result, OutcomeUnknown):
            return [self.before, self.after]
        return [self.after]


def nothing():
    return None


class Sweep:
    """The fixture `sweep`."""

    def __init__(self, caplog):
        self.make_backend = InterruptibleMemory
        self.backend = None
        self._caplog = caplog
        self._has_block_failed = False

    def __call__(self, act, state=nothing, prepare=nothing, *, allowed=None):
        """Checks the operation `act`. Each run gets an empty backend, which `prepare` fills.

        `state` reads what the operation changes. `allowed` is one of `exceptions.py`, and must turn out to be needed.
        """
        with self._new_backend(prepare):
            before = state()
            expected = self._result_of(act)
            self._wait_for_releases()
            after = state()
        assert not isinstance(expected, Unavailable | OutcomeUnknown)
        assert before != after or before is None or isinstance(expected, Exception), "the operation changes nothing"

        clean = CleanRun(before, after)
        reads = set()
        kept_rules = []
        for outage in self.backend.outages:
            for number in itertools.count(1):
                if outage.is_applied and number in reads:  # to the caller, it is the same as a read that was not sent
                    continue
                with self._new_backend(prepare), self._naming(outage, number):
                    result = self._interrupt(act, outage, number)
                    request = self.backend.failed_request
                    if request is None:
                        break
                    if all(isinstance(command, Read | Scan) for command in request):
                        reads.add(number)
                    self._check_result(result, expected)
                    kept_rules.append(self._check_state(act, state, result, clean, allowed))
        assert kept_rules, "the operation makes no request"
        assert allowed is None or not all(kept_rules), f"the operation does not need {allowed}"

    def fail(self):
        """Raises an exception in a block of the operation. The caller must get that exception."""
        self._has_block_failed = True
        raise BlockError

    @contextmanager
    def _new_backend(self, prepare):
        with installed(self.make_backend()) as self.backend:
            prepare()
            self._caplog.clear()
            yield

    @contextmanager
    def _naming(self, outage, number):
        try:
            yield
        except Exception as error:
            error.add_note(f"Outage: {outage.name}. Request {number}: {self.backend.failed_request!s:.300}")
            raise

    def _result_of(self, act):
        self._has_block_failed = False
        try:
            return act()
        except (DRefError, BlockError) as error:
            return error

    def _interrupt(self, act, outage, number):
        backend = self.backend
        backend.plan(outage, number)
        result = self._result_of(act)
        if outage.lasts and backend.taken_leases() and backend.is_down:
            refused = backend.refused  # the background must not give up after one try
            wait_until(lambda: backend.refused > refused + 1, "two tries to release the lease", PATIENCE)
        backend.come_back()
        self._wait_for_releases()
        return result

    def _repeat(self, act):
        # After an outage, a limit fails at once for a moment.
        wait_until(lambda: not isinstance(self._result_of(act), Unavailable), "an answer", PATIENCE)

    def _wait_for_releases(self):
        wait_until(lambda: not self.backend.taken_leases(), "the release of all leases", PATIENCE)

    def _check_result(self, result, expected):
        if self._has_block_failed:
            assert isinstance(result, BlockError), f"the block's own exception was replaced by {result!r}"
        elif isinstance(result, Unavailable | OutcomeUnknown):
            return
        elif isinstance(expected, Exception):
            assert type(result) is type(expected), f"{result!r}, not {expected!r}"
        else:
            assert result == expected, f"{result!r}, not {expected!r}"

    def _check_state(self, act, state, result, clean, allowed):
        """Returns True if the stored state follows the rules, and False if it needs the exception `allowed`."""
        found = state()
        follows_rules = found in clean.possible_states(result)
        if follows_rules:
            is_repeatable = isinstance(result, Unavailable) and clean.before != clean.after
        else:
            assert self._is_allowed(allowed, result), f"{result!r}, but {clean.before} became {found}"
            is_repeatable = allowed.is_repeatable
        if is_repeatable:
            self._repeat(act)
            assert state() == clean.after, "repeating the call did not apply it once"
        return follows_rules

    def _is_allowed(self, allowed, result):
        if allowed is None or not isinstance(result, allowed.outcomes):
            return False
        events = [getattr(record, "dref_event", "") for record in self._caplog.records]
        return re.search(allowed.if_told, f"{result} {self._caplog.text} {events}") is not None
