"""A wait goes on while the backend is down, but not past its deadline."""

import math

from dref_django import Unavailable
from dref_django.core.concurrency.backoff import RETRY
from dref_django.core.concurrency.waker import Waker
from dref_django.exceptions import Unsupported
from dref_django.streams import outages


def pauses_of(monkeypatch, errors, deadline=math.inf):
    """Returns the pauses of a wait whose attempts raise `errors`, and its result or error."""
    pauses = []
    errors = list(errors)
    monkeypatch.setattr(outages, "clock", lambda: sum(pauses))

    def attempt():
        yield from ()
        if errors:
            raise errors.pop(0)
        return "answer"

    flow = outages.outlasting(attempt, "n", Waker(), deadline)
    try:
        while True:
            pauses.append(next(flow).seconds)
    except StopIteration as end:
        return pauses, end.value
    except Unavailable as error:
        return pauses, error


def test_attempts_are_repeated_after_a_pause_and_logged_once(monkeypatch, caplog):
    assert pauses_of(monkeypatch, [Unavailable("down")] * 3) == ([RETRY] * 3, "answer")
    assert caplog.text.count("still waiting") == 1


def test_wait_ends_at_its_deadline(monkeypatch):
    error = Unavailable("down")
    assert pauses_of(monkeypatch, [error] * 2, 1.5 * RETRY) == ([RETRY, 0.5 * RETRY], error)


def test_unsupported_command_is_not_repeated(monkeypatch):
    error = Unsupported("the server is too old")
    assert pauses_of(monkeypatch, [error]) == ([], error)


def test_wait_does_not_hold_up_the_exit(monkeypatch):
    monkeypatch.setattr(outages.lifecycle, "is_exiting", lambda: True)
    error = Unavailable("down")
    assert pauses_of(monkeypatch, [error]) == ([], error)
