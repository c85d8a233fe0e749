"""One test for a method and its a-twin."""

import asyncio
from typing import Any

from dref_django.backends import Backend
from dref_django.refs.base import BaseRef


class Caller:
    """Calls a method of a ref or backend in this thread, or its a-twin on a loop."""

    def __init__(self, runner: asyncio.Runner | None) -> None:
        self._runner = runner

    def __call__(self, ref: BaseRef[Any] | Backend, method: str, *args: Any, **kwargs: Any) -> Any:
        if self._runner is None:
            return getattr(ref, method)(*args, **kwargs)
        return self._runner.run(getattr(ref, f"a{method}")(*args, **kwargs))
