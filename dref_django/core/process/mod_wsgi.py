"""Detects mod_wsgi's sub-interpreters, which may end without running `atexit` hooks."""

import sys
from collections.abc import Callable


def in_sub_interpreter() -> bool:
    """Whether mod_wsgi runs the site outside the main interpreter, as it does by default."""
    module = sys.modules.get("mod_wsgi")
    return module is not None and bool(getattr(module, "application_group", ""))


def before_shutdown(function: Callable[[], object]) -> None:
    """In a sub-interpreter, calls `function` when the process begins to stop. Requests may still be running then."""
    if in_sub_interpreter() and (subscribe := getattr(sys.modules["mod_wsgi"], "subscribe_shutdown", None)):
        subscribe(lambda *args, **kwargs: function())
