"""What do live columns cost a server that has thousands of open pages?

One server process under uvicorn, with the rows in PostgreSQL and the counter in Redis. This process commits ten times a
second, each time to another row, and holds the pages. A page shows 20 rows that all pages share, or rows of its own:
20,000 in all. The delay runs from a commit until a page has it. It is measured for a minute, right after all pages
have connected, as they do after a deploy.

`python -m benchmarks.live.columns 1000` measures only that number of pages.
"""

import asyncio
import gc
import itertools
import json
import os
import socket
import statistics
import sys
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from benchmarks import harness
from benchmarks.live import websocket_server
from tests.live.serving import LeanClient, allow_many_files, until

PAGES: Final = (1000, 10_000)
SHARED: Final = 20
ROWS: Final = 20_000
COMMITS: Final = 10
"""Per second."""
SECONDS: Final = 60
"""One `RECHECK`. A shorter run would depend on whether it meets the heartbeats and access checks."""
PATIENCE: Final = 120.0
AT_ONCE: Final = 250
"""Pages that connect at the same time."""
HEAD: Final = ("pages", "rows", "cores", "rows read per s", "delay, s (median)", "worst", "KiB per page")


def _model(name: str) -> Any:
    from django.db import models

    meta = type("Meta", (), {"app_label": "benchmarks"})
    return type(name, (models.Model,), {"__module__": __name__, "Meta": meta, "changed_at": models.FloatField()})


# --- the server ---------------------------------------------------------------------------------------------------


def serve(redis: str, postgres: str) -> None:
    """Says its port, and then for each line its seconds of processor, bytes of memory, and rows read."""
    harness.configure(harness.Servers(redis, postgres), ALLOWED_HOSTS=["*"])
    import uvicorn
    from django.conf import settings

    from dref_django import track
    from dref_django.live.consumers import DRefConsumer
    from dref_django.tracking import connected

    settings.DREF_POLICY = "dref_django.live.policy.AsRendered"
    model = _model("Item")
    track(model, using="redis", live=["changed_at"])
    rows_read = 0

    def count(execute: Callable[..., Any], sql: str, params: Any, many: bool, context: dict[str, Any]) -> Any:
        nonlocal rows_read
        result = execute(sql, params, many, context)
        rows_read += max(context["cursor"].rowcount, 0)
        return result

    def answer() -> None:
        for _ in sys.stdin:
            print(json.dumps([time.process_time(), harness.resident(), rows_read]), flush=True)
        os._exit(0)

    connected.wrap_all(count)
    settings.DATABASES["default"]["OPTIONS"] = {"pool": True}
    application = DRefConsumer.as_asgi(using="redis")

    gc.set_threshold(*websocket_server.SELDOM)
    listener = socket.create_server(("127.0.0.1", 0), backlog=2048)
    threading.Thread(target=answer, daemon=True).start()
    print(listener.getsockname()[1], flush=True)
    config = uvicorn.Config(application, log_level="error", lifespan="off", ws_ping_interval=None)
    uvicorn.Server(config).run(sockets=[listener])


class Server:
    def __init__(self, servers: harness.Servers) -> None:
        self.process: Any = harness.start("benchmarks.live.columns", "serve", servers.redis, servers.postgres)
        self.port = int(self._line())

    def _line(self) -> str:
        return str(self.process.stdout.readline())

    def cost(self) -> list[float]:
        self.process.stdin.write("\n")
        cost: list[float] = json.loads(self._line())
        return cost

    def close(self) -> None:
        self.process.kill()
        self.process.communicate()


# --- the pages ----------------------------------------------------------------------------------------------------


class Page(LeanClient):
    """Notes how old each value is when it arrives."""

    def __init__(self, rights: dict[str, str], port: int, delays: list[float]) -> None:
        super().__init__(list(rights), f"127.0.0.1:{port}", rights)
        self._delays = delays

    def say(self, type_: str, **message: Any) -> None:
        super().say(type_, **message, batch=True)

    def _hear(self, message: dict[str, Any]) -> None:
        for each in message.get("messages", [message]):
            super()._hear(each)
            if each["type"] in ("snapshot", "splice"):
                self._delays.append(time.time() - float(self.texts[each["name"]]))


async def live(server: Server, model: Any, count: int, is_shared: bool) -> Sequence[str]:
    from dref_django.live.access import signed_rights

    size = SHARED if is_shared else ROWS // count
    keys = range(1, (SHARED if is_shared else ROWS) + 1)
    names = [f"dref.column:benchmarks.item.{pk}.changed_at" for pk in keys]
    rights = itertools.cycle([(name, signed_rights.issue(name, "redis", signed_rights.ANYBODY)) for name in names])
    delays: list[float] = []

    async def opened() -> Page:
        page = Page(dict(itertools.islice(rights, size)), server.port, delays)
        await asyncio.get_running_loop().create_connection(lambda: page, "127.0.0.1", server.port)
        await until(page, lambda: len(page.texts) == size or page.errors, PATIENCE)
        return page

    pages = [await opened()]
    _, empty, _ = server.cost()
    while len(pages) < count:
        pages += await asyncio.gather(*[opened() for _ in range(min(AT_ONCE, count - len(pages)))])
    gc.freeze()
    delays.clear()
    processor, _, rows = server.cost()
    started = time.perf_counter()
    written = await asyncio.to_thread(commit, model, keys)
    for page in pages:
        for name in page.texts.keys() & written.keys():
            await until(page, lambda: float(page.texts[name]) == written[name], PATIENCE)  # noqa: B023
    seconds = time.perf_counter() - started
    processor_after, memory, rows_after = server.cost()
    server.close()
    for page in pages:
        await page.close()
    rates = f"{(processor_after - processor) / seconds:.2f}", f"{(rows_after - rows) / seconds:,.0f}"
    return (*rates, f"{statistics.median(delays):.2f}", f"{max(delays):.2f}", f"{(memory - empty) / count / 1024:,.0f}")


def commit(model: Any, keys: range) -> dict[str, float]:
    """Returns the last value of each name."""
    written = {}
    started = time.perf_counter()
    for number in range(COMMITS * SECONDS):
        time.sleep(max(started + number / COMMITS - time.perf_counter(), 0))
        pk = keys[number * 7919 % len(keys)]
        now = time.time()
        model.objects.filter(pk=pk).update(changed_at=now)
        written[f"dref.column:benchmarks.item.{pk}.changed_at"] = now
    return written


def main(counts: Sequence[int] = PAGES) -> None:
    allow_many_files()
    servers = harness.set_up()
    from django.db import connection

    from dref_django import track

    model, plain = _model("Item"), _model("Plain")
    for each in (model, plain):
        with connection.schema_editor() as editor:
            editor.create_model(each)
        each.objects.bulk_create([each(changed_at=0) for _ in range(ROWS)])
    track(model, using="redis", live=["changed_at"])

    rows = []
    for count, is_shared in itertools.product(counts, (True, False)):
        size = SHARED if is_shared else ROWS // count
        label = f"{count:,}", f"the same {size}" if is_shared else f"{size} of its own"
        server = Server(servers)
        try:
            rows.append((*label, *asyncio.run(live(server, model, count, is_shared))))
        finally:
            server.process.kill()
    harness.table(HEAD, rows)
    writes = {"not tracked": plain, "track(live=...), Redis": model}
    updates = {name: partial(each.objects.filter(pk=1).update, changed_at=1) for name, each in writes.items()}
    harness.call_costs("one update()", servers, dict(updates), 100)


if __name__ == "__main__":
    if sys.argv[1:2] == ["serve"]:
        allow_many_files()
        serve(*sys.argv[2:])
    else:
        main([int(each) for each in sys.argv[1:]] or PAGES)
