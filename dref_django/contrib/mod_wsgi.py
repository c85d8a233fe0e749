"""mod_wsgi: stops buffering in its sub-interpreters, which may end without running `atexit` hooks."""

import logging
import sys
from collections.abc import Callable

lazy from dref_django.core.process import lifecycle

logger = logging.getLogger("dref_django")


def prepare_exit() -> None:
    if _in_sub_interpreter() and lifecycle.runs_exit_hooks:
        lifecycle.runs_exit_hooks = False
        logger.warning(
            "dref: mod_wsgi runs this site in a sub-interpreter, so counters do not buffer. "
            "Give the site its own WSGIDaemonProcess, and add application-group=%{GLOBAL} to "
            "WSGIScriptAlias; see docs/operations/deployment.md."
        )


def before_shutdown(function: Callable[[], object]) -> None:
    if _in_sub_interpreter() and (subscribe := getattr(sys.modules["mod_wsgi"], "subscribe_shutdown", None)):
        subscribe(lambda *args, **kwargs: function())


def _in_sub_interpreter() -> bool:
    """Whether mod_wsgi runs the site outside the main interpreter, as it does by default."""
    return bool(getattr(sys.modules["mod_wsgi"], "application_group", ""))
