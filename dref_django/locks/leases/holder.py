"""Describes the process and the code that take a lock. The backend stores this with the lease, as JSON."""

import functools
import inspect
import json
import socket
import sys
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any, Final

from dref_django.core.process.lifecycle import current_pid

Location = tuple[str, str, int | None]
"""A function's qualified name, its file, and a line number."""

UNKNOWN: Final[Location] = ("", "", None)

_HOST: Final = socket.gethostname()
_LOCKING_MODULES: Final = (
    "dref_django.locks.",
    "dref_django.backends.",
    "dref_django.core.",
    "dref_django.refs.",
    "dref_django.streams.",
    "asyncio.tasks",
    "contextlib",
)
"""The modules whose stack frames are skipped in the search for the code that takes a lock."""
_RUNNERS: Final = ("asyncio.", "asgiref.", "concurrent.", "threading")
"""Modules that run code for another thread or task. If one calls `acquire` directly, the real caller is unknown."""
_GENERATOR: Final = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR


def this_holder() -> dict[str, Any]:
    """Returns the metadata that identifies this thread as the holder of a lease."""
    return {"host": _HOST, "pid": current_pid(), "thread": threading.current_thread().name}


def holder_json(location: Location, ttl: float) -> str:
    """Returns JSON that describes this thread as a lease's holder, with the code's `location` and the lease's `ttl`."""
    return _encode(current_pid(), threading.current_thread().name, location, ttl)


@functools.lru_cache(1024)
def _encode(pid: int, thread: str, location: Location, ttl: float) -> str:
    function, file, line = location
    return json.dumps(
        {"host": _HOST, "pid": pid, "thread": thread, "function": function, "file": file, "line": line, "ttl": ttl}
    )


def location_of_caller() -> Location:
    """Returns the function, file and line of the code that is acquiring a lock, from the call stack, or `UNKNOWN`."""
    frame: FrameType | None = sys._getframe(2)
    while frame is not None:
        module = frame.f_globals.get("__name__") or ""
        if not module.startswith(_LOCKING_MODULES):
            if module.startswith(_RUNNERS):
                break
            code = frame.f_code
            # A project's own @contextmanager around a lock is the same for every holder, so name its user.
            if not (code.co_flags & _GENERATOR and _is_run_by_contextlib(frame)):
                return code.co_qualname, code.co_filename, frame.f_lineno
        frame = frame.f_back
    return UNKNOWN


def _is_run_by_contextlib(frame: FrameType) -> bool:
    return frame.f_back is not None and frame.f_back.f_globals.get("__name__") == "contextlib"


def location_of(function: Callable[..., Any]) -> Location | None:
    """Returns where a function is defined, looking through its decorators. None for other kinds of callable."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    if code is None:
        return None
    return code.co_qualname, code.co_filename, code.co_firstlineno
