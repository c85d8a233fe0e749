"""Waits on the event loop until a condition holds."""

import asyncio
from collections.abc import Callable

from tests.support.patience import PATIENCE
from tests.support.processes import wait_until


async def eventually(condition: Callable[[], bool], what: str) -> None:
    await asyncio.to_thread(wait_until, condition, what, PATIENCE)
