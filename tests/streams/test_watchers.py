"""The loop that the iterators of logs, elections and presence share with streams."""

import pytest

from dref_django import Unavailable
from dref_django.backends import get_backend
from dref_django.exceptions import Unsupported
from dref_django.streams import watchers
from dref_django.streams.watchers import PollResult, Watcher
from dref_django.testing import isolate
from tests.support.patience import FOR_EVER, PATIENCE

NEWS = PollResult(("news",))


class Scripted(Watcher):
    """Each check returns or raises the next outcome, and the last one repeats."""

    def __init__(self, timeout, *outcomes):
        super().__init__(get_backend, timeout, name="n")
        self._outcomes = list(outcomes)

    def _next_item(self):
        yield from ()
        outcome = self._outcomes.pop(0) if self._outcomes[1:] else self._outcomes[0]
        if isinstance(outcome, Exception):
            raise outcome
        return outcome


@pytest.fixture(autouse=True)
def _quick_retries(monkeypatch):
    monkeypatch.setattr(watchers, "RETRY", 0)
    with isolate():
        yield


@pytest.mark.parametrize(("timeout", "error"), [(PATIENCE, Unavailable("down")), (None, Unsupported("too old"))])
def test_first_check_fails_at_once_with_a_timeout_or_without_hope(timeout, error):
    with Scripted(timeout, error, NEWS) as watcher, pytest.raises(type(error)):
        next(watcher)


def test_first_check_is_repeated_without_a_timeout():
    with Scripted(None, Unavailable("down"), NEWS) as watcher:
        assert next(watcher) == "news"


def test_later_check_that_fails_until_the_timeout_raises():
    with Scripted(0, NEWS, Unavailable("down")) as watcher:
        next(watcher)
        with pytest.raises(Unavailable):
            next(watcher)


def test_timeout_ends_a_longer_pause():
    with Scripted(0.01, PollResult(None, FOR_EVER)) as watcher:
        assert list(watcher) == []


def test_watcher_of_the_parent_is_over_in_a_forked_child(monkeypatch):
    with Scripted(None, NEWS) as watcher, monkeypatch.context() as patch:
        patch.setattr(watchers, "current_pid", lambda: -1)
        assert next(watcher, None) is None
