"""uvicorn: runs the exit hooks, because it ends its process by a signal, so that Python runs no `atexit` hook.

There is no hook for this. Django does not speak ASGI's lifespan protocol, and uvicorn replaces the signal handlers
before it loads the application.
"""

import asyncio
import multiprocessing
import os
import signal
import sys
from typing import Any

from dref_django.core.patches import patch
lazy from dref_django.core.process.lifecycle import end_process


def prepare_exit() -> None:
    if server_class := getattr(sys.modules["uvicorn"], "Server", None):
        patch(server_class, "shutdown", _ending_process)


def _ending_process(shut_down: Any) -> Any:
    async def shutdown(server: Any, *args: Any, **kwargs: Any) -> None:
        await shut_down(server, *args, **kwargs)
        if _ends_by_signal(server):
            _end_process_on_loop()

    return shutdown


def _ends_by_signal(server: Any) -> bool:
    """Whether a signal will kill this process after uvicorn's shutdown, so that no `atexit` hook runs.

    uvicorn raises its signals again. A process outlives SIGINT, unless it is a worker, which its parent ends.
    Process 1 of a container outlives every signal, and Python then waits for its requests and threads.
    """
    if os.getpid() == 1:
        return False
    signals = getattr(server, "_captured_signals", ())
    is_worker = multiprocessing.parent_process() is not None or "gunicorn.workers.base" in sys.modules
    return signal.SIGTERM in signals or (bool(signals) and is_worker)


def _end_process_on_loop() -> None:
    """Runs the exit hooks, blocking the server's event loop so that no task goes on after its locks are released."""
    loop = asyncio.get_running_loop()
    asyncio._set_running_loop(None)  # else the hooks' blocking calls are refused
    try:
        end_process()
    finally:
        asyncio._set_running_loop(loop)
