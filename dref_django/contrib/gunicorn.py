"""gunicorn: starts our work in the workers of `--preload`, and protects the exit hooks from repeated signals."""

import signal
import sys
from collections.abc import Callable
from contextlib import suppress

from dref_django.core.patches import patch
lazy from dref_django.core.process import role


def start_in_workers(start: Callable[[], None]) -> None:
    """Makes each worker of `gunicorn --preload` call `start`, when it asks for the loaded application.

    A fork hook would be too early: the worker has neither changed its user then, nor has gevent patched it.
    """
    if role.is_loaded_by_server():
        return

    def starting(load: Callable[[object], object]) -> object:
        def wsgi(self: object) -> object:
            loaded = load(self)
            if role.is_loaded_by_server():
                start()
            return loaded

        return wsgi

    patch(sys.modules["gunicorn.app.base"].BaseApplication, "wsgi", starting)


def exiting() -> None:
    """Ignores SIGINT and SIGQUIT from now on, since a SystemExit inside an exit hook would lose what it is writing.

    After Ctrl-C, gunicorn tells a worker twice to quit.
    """
    if "gunicorn.workers.base" not in sys.modules:
        return
    with suppress(ValueError):  # only the main thread can set handlers, and only there they raise
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        signal.signal(signal.SIGQUIT, signal.SIG_IGN)
    if hubs := sys.modules.get("gevent.hub"):  # there a greenlet may be about to raise it
        patch(hubs.get_hub(), "SYSTEM_ERROR", lambda _: (SystemError,))
