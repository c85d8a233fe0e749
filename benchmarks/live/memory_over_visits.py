"""Does the memory of a serving process level off over 70,000 visits that each bring a new row, lock and socket?

A visit creates a row with a counter field, increments that under a lock of its own, gets a page that shows it, watches
it over a websocket, and leaves. The ASGI application is called in this process; the values are in Redis.
`python -m benchmarks.live.memory_over_visits 5000` makes fewer visits.
"""

import asyncio
import gc
import json
import re
import sys
import tempfile
import time
from collections.abc import Iterator
from typing import Any, Final

from benchmarks import harness
from benchmarks.live import help_desk_site

VISITS: Final = 70_000
STEPS: Final = 7
AT_ONCE: Final = 8
HEADERS: Final = [(b"host", b"127.0.0.1"), (b"origin", b"http://127.0.0.1")]


def own_middleware(get_response: Any) -> Any:
    """With a middleware that is not Django's, each handshake passes through all of them."""
    return lambda request: get_response(request)  # noqa: PLW0108


async def _visit(application: Any) -> None:
    incoming: asyncio.Queue[Any] = asyncio.Queue()
    outgoing: asyncio.Queue[Any] = asyncio.Queue()
    incoming.put_nowait({"type": "http.request"})
    await application(
        {"type": "http", "method": "GET", "path": "/new/", "headers": HEADERS}, incoming.get, outgoing.put
    )
    _start, page = outgoing.get_nowait(), outgoing.get_nowait()["body"].decode()
    rights = dict(re.findall('name="(.*?)" data-right="(.*?)"', page))
    rights |= {ref["name"]: ref["data-right"] for ref in help_desk_site.block_in(page)["refs"]}

    incoming.put_nowait({"type": "websocket.connect"})
    watch = json.dumps({"type": "watch", "names": list(rights), "rights": rights})
    incoming.put_nowait({"type": "websocket.receive", "text": watch})
    scope = {"type": "websocket", "path": "/dref/ws/", "headers": HEADERS}
    socket = asyncio.create_task(application(scope, incoming.get, outgoing.put))
    async with asyncio.timeout(60):
        while rights:
            rights.pop(json.loads((await outgoing.get()).get("text", "{}")).get("name"), None)
    incoming.put_nowait({"type": "websocket.disconnect", "code": 1000})
    await socket


async def _visit_in_turn(application: Any, numbers: Iterator[int]) -> None:
    for _ in numbers:
        await _visit(application)


async def _measure(application: Any, visits: int) -> list[tuple[str, ...]]:
    rows: list[tuple[str, ...]] = []
    for step in range(1, STEPS + 1):
        started = time.process_time()
        numbers = iter(range(visits // STEPS))
        await asyncio.gather(*(_visit_in_turn(application, numbers) for _ in range(AT_ONCE)))
        each = (time.process_time() - started) / (visits // STEPS)
        gc.collect()
        memory = f"{harness.resident() / 2**20:.1f}", f"{sys.getallocatedblocks():,}"
        rows.append((f"{step * (visits // STEPS):,}", *memory, f"{each * 1000:.1f}"))
        print(*rows[-1], file=sys.stderr)  # a whole run takes minutes
    return rows


def main(visits: int = VISITS) -> None:
    from dref_django import backends
    from tests.support.servers import RedisServer

    with RedisServer(appendonly=False) as redis, tempfile.TemporaryDirectory() as directory:
        application = help_desk_site.application(directory, redis.url, (f"{__name__}.own_middleware",))
        rows = asyncio.run(_measure(application, visits))
        backends.reset()  # before Redis stops
    harness.table(("visits", "MiB of memory", "blocks that Python has allocated", "ms of processor a visit"), rows)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
