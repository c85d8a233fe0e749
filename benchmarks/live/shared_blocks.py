"""What does one commit cost a server that has 200 open pages with a block, shared or not?

One uvicorn process serves a table of 20 rows. Each page is a real websocket, and makes the request of `dref-block.js`
when it hears of the commit. The figure is the server's processor time, from the commit until all pages have their rows.
`python -m benchmarks.live.shared_blocks 10000` measures other numbers of pages.
"""

import asyncio
import json
import socket
import subprocess
import sys
import tempfile
import time
from typing import Any, Final

from benchmarks import harness
from benchmarks.live import help_desk_site
from tests.live.serving import LeanClient, allow_many_files, connect, until

CROWDS: Final = (200,)
AT_ONCE: Final = 20
PATIENCE: Final = 600.0


def serve() -> None:
    import uvicorn
    from django.http import JsonResponse
    from django.urls import path

    allow_many_files()
    with tempfile.TemporaryDirectory() as directory, socket.create_server(("127.0.0.1", 0)) as listener:
        application = help_desk_site.application(directory, "memory")
        help_desk_site.urlpatterns.append(
            path("cost/", lambda _: JsonResponse([time.process_time(), len(help_desk_site.renders)], safe=False))
        )
        print(listener.getsockname()[1], flush=True)
        config = uvicorn.Config(application, log_level="warning", lifespan="off", ws_ping_interval=None)
        uvicorn.Server(config).run(sockets=[listener])


async def _get(port: int, address: str, headers: str = "") -> str:
    """On a new connection, as from a page that has been idle."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(f"GET {address} HTTP/1.0\r\nHost: 127.0.0.1\r\n{headers}\r\n".encode())
    head, _, body = (await reader.read()).decode().partition("\r\n\r\n")
    writer.close()
    if " 200 " not in head:
        raise RuntimeError(f"{address}: {head}")
    return body


async def _commit(port: int, pages: list[LeanClient], address: str) -> tuple[float, int]:
    """Returns the server's processor time, and how often its view ran."""
    block = help_desk_site.block_in(await _get(port, address))
    name = block["refs"][0]["name"]
    shared = f"DRef-Shared: {block['shared']['signature']}\r\n" if "shared" in block else ""
    heard = pages[0].texts[name]
    waiting = iter(pages)

    async def refresh_pages() -> None:
        for page in waiting:
            await until(page, lambda: page.texts[name] != heard, PATIENCE)  # noqa: B023
            version = json.loads(page.texts[name])["version"]
            await _get(port, address, f"DRef-Refresh: {version}\r\n{shared}")

    seconds, renders = json.loads(await _get(port, "/cost/"))
    await _get(port, "/new/")
    await asyncio.gather(*(refresh_pages() for _ in range(AT_ONCE)))
    after = json.loads(await _get(port, "/cost/"))
    return after[0] - seconds, after[1] - renders


async def _measure(port: int, crowds: tuple[int, ...]) -> list[tuple[str, ...]]:
    (ref,) = help_desk_site.block_in(await _get(port, "/inbox/"))["refs"]
    pages: list[LeanClient] = []

    async def open_page() -> Any:
        page = await connect(port, [ref["name"]], {ref["name"]: ref["data-right"]})
        await until(page, lambda: page.texts, PATIENCE)
        return page

    rows: list[tuple[str, ...]] = []
    for size in crowds:
        while len(pages) < size:
            pages += await asyncio.gather(*(open_page() for _ in range(min(AT_ONCE, size - len(pages)))))
        for label, address in (("shared=True", "/inbox/?shared"), ("not shared", "/inbox/")):
            seconds, renders = await _commit(port, pages, address)
            rows.append((f"{size:,}, {label}", f"{renders:,}", f"{seconds:.2f}", f"{seconds / size * 1000:.2f}"))
    for page in pages:
        await page.close()
    return rows


def main(*crowds: int) -> None:
    allow_many_files()
    command = [sys.executable, "-c", "from benchmarks.live.shared_blocks import serve; serve()"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as server:
        assert server.stdout is not None
        try:
            rows = asyncio.run(_measure(int(server.stdout.readline()), crowds or CROWDS))
        finally:
            server.terminate()
    harness.table(("open pages", "renders for one commit", "s of processor", "ms a page"), rows)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
