"""Lets a wait for a lock, a change or an event continue while the backend is down."""

import logging
import math
from collections.abc import Callable

from dref_django.backends.flows import Flow, Pause
from dref_django.core.clock import clock
from dref_django.core.concurrency.backoff import RETRY
from dref_django.core.concurrency.waker import Waker
from dref_django.core.process import lifecycle
from dref_django.exceptions import Unavailable, Unsupported

logger = logging.getLogger("dref_django")


def outlasting[R](attempt: Callable[[], Flow[R]], what: str, waker: Waker, deadline: float = math.inf) -> Flow[R]:
    """Repeats `attempt` until the backend answers. Raises `Unavailable` if it is still down at the deadline.

    `Unsupported`, and a failure while the process exits, are raised at once. `waker` ends a pause early.
    """
    is_logged = False
    while True:
        try:
            return (yield from attempt())
        except Unavailable as error:
            if isinstance(error, Unsupported) or lifecycle.is_exiting() or clock() >= deadline:
                raise
            if not is_logged:
                logger.warning("dref: still waiting for %r, until the backend answers again: %s", what, error)
                is_logged = True
            yield Pause(max(min(RETRY, deadline - clock()), 0), waker)
            if clock() >= deadline:
                raise
            waker.clear()
