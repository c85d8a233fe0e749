"""The program of `test_without_settings.py`."""

import asyncio

from dref_django import DRef, LockLost, backends, lock
from dref_django.backends.memory import MemoryBackend
from dref_django.locks.inspection import break_lock
from dref_django.locks.leases.renewal import renewer_of
from tests.support.patience import FOR_EVER, PATIENCE


async def lose_a_lock():
    async with lock("import", ttl=FOR_EVER):
        try:
            await asyncio.to_thread(break_lock, "import")
            renewer_of(backends.get_backend()).renew_all_now()
            await asyncio.sleep(PATIENCE)
        except asyncio.CancelledError:
            print("cancelled")
            raise


if __name__ == "__main__":
    backends.install("default", MemoryBackend(backends.Params()))
    try:
        asyncio.run(lose_a_lock())
    except LockLost:
        print("lost")
    str(DRef("absent"))
    print("shown")
