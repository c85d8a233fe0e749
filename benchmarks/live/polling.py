"""How many open pages does a core serve by polling, beside an htmx view that polls and beside the websocket?

Signed-in pages show one column of 5 or 500 rows. The rows are in PostgreSQL and the counter is in Redis. A shown row
changes once a second. The middleware makes four queries per request.

The run lasts a minute, so it includes one recheck of permissions and the periodic reads of all rows. Both kinds of
polling ask every 2 s. Pages per core are computed from the
processor time of the web server's process: gunicorn for polling, uvicorn for the websocket. The time of PostgreSQL and
Redis is not included. Queries are SELECT statements. The figures of the websocket are lower bounds, because only 50
pages share the fixed costs of its process.

`python -m benchmarks.live.polling 4` is a quick trial of 4 s.
"""

import html
import json
import os
import re
import socket
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from typing import Any, Final

from benchmarks import harness
from benchmarks.live import polling_site

SIZES: Final = (5, 500)
INTERVAL: Final = 2
HEAD: Final = ("values", "way", "pages per core (computed)", "ratio", "queries per page and minute")


class Site:
    """One server process, which serves only one kind of page, so that all its processor time is theirs."""

    def __init__(self, server: str, servers: harness.Servers, stack: ExitStack) -> None:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.port = listener.getsockname()[1]
        number = listener.fileno()
        factory = f"{polling_site.__name__}:application"
        arguments = {
            "gunicorn": ["--bind", f"fd://{number}", "--no-control-socket", f"{factory}()"],
            "uvicorn": ["--fd", str(number), "--lifespan", "off", "--factory", factory],
        }
        command = [sys.executable, "-m", server, "--log-level", "error", *arguments[server]]
        environment = {**os.environ, polling_site.VARIABLE: f"{server} {servers.redis} {servers.postgres}"}
        process = stack.enter_context(subprocess.Popen(command, pass_fds=[number], env=environment))
        stack.callback(process.terminate)

    def request(self, path: str, headers: dict[str, str], body: str | None = None) -> tuple[str, str]:
        """Returns the content and the headers."""
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=120)) as connection:
            connection.request("GET" if body is None else "POST", path, body, headers)
            response = connection.getresponse()
            assert response.status == 200, (path, response.status)
            return response.read().decode(), str(response.headers)

    def cost(self) -> Any:
        return json.loads(self.request("/cost", {})[0])


class HtmxPage:
    way, server, count = "htmx", "gunicorn", 10

    def __init__(self, site: Site, size: int, stack: ExitStack) -> None:
        self.site = site
        self.size = size
        self.cookie = {"Cookie": re.findall(r"sessionid=\w+", site.request("/in", {})[1])[0]}
        self.shown = ""
        """The last content that had a value."""

    def tokens(self) -> dict[str, str]:
        page = html.unescape(self.site.request(f"/live/{self.size}", self.cookie)[0])
        return dict(re.findall(r'name="([^"]*)" data-right="([^"]*)"', page))

    def update(self) -> None:
        self.shown = self.site.request(f"/htmx/{self.size}", self.cookie)[0]


class PollingPage(HtmxPage):
    way = "polling"

    def __init__(self, site: Site, size: int, stack: ExitStack) -> None:
        super().__init__(site, size, stack)
        tokens = self.tokens()
        self._wanted = {"names": list(tokens), "rights": tokens}
        self._state: dict[str, str] = {}
        self._seen: dict[str, str] = {}

    def update(self) -> None:
        body = json.dumps({**(self._state or self._wanted), "seen": "".join(self._seen.values())})
        headers = {**self.cookie, "DRef-Refresh": "poll", "Content-Type": "application/json"}
        answer = json.loads(self.site.request("/dref/poll/", headers, body)[0])
        if answer.get("renew"):
            self._state = {}
            self.update()
            return
        self._state |= {field: answer[field] for field in ("pass", "marks") if field in answer}
        for message in answer["messages"]:
            assert message["type"] == "snapshot", message
            self._seen[message["name"]] = message["epoch"]
            self.shown = message["text"]


class SocketPage(HtmxPage):
    way, server, count = "websocket", "uvicorn", 50  # more pages, since they share the fixed costs of their process

    def __init__(self, site: Site, size: int, stack: ExitStack) -> None:
        from websockets.sync.client import connect

        super().__init__(site, size, stack)
        host = f"127.0.0.1:{site.port}"
        headers = {**self.cookie, "Origin": f"http://{host}"}
        opened = connect(f"ws://{host}/dref/ws/?rights=1", additional_headers=headers, ping_interval=None)
        self._socket = stack.enter_context(opened)
        tokens = list(self.tokens().items())
        for start in range(0, size, 250):
            some = dict(tokens[start : start + 250])
            self._socket.send(json.dumps({"type": "watch", "batch": True, "names": list(some), "rights": some}))

    def update(self) -> None:
        with suppress(TimeoutError):
            while True:
                text = str(self._socket.recv(timeout=0))
                message = json.loads(text)
                assert message["type"] != "error", message
                if message["type"] == "ping":
                    self._socket.send(json.dumps({"type": "pong", "ping": message["ping"]}))
                else:
                    self.shown = text


def run(pages: Sequence[HtmxPage], seconds: int) -> float:
    """Lets each page update once per interval. Returns the seconds that have passed."""
    from django.contrib.auth.models import Group

    shown = [page.shown for page in pages]
    began = time.monotonic()
    for second in range(seconds):
        Group.objects.filter(pk=1).update(name=str(time.time()))
        for page in pages[second % INTERVAL :: INTERVAL]:
            page.update()
        time.sleep(max(began + second + 1 - time.monotonic(), 0))
    assert all(page.shown != before for page, before in zip(pages, shown, strict=True))
    return time.monotonic() - began


def measure(servers: harness.Servers, seconds: int) -> list[Sequence[str]]:
    rows: list[Sequence[str]] = []
    with ExitStack() as stack:
        cases = [(size, kind) for size in SIZES for kind in (HtmxPage, PollingPage, SocketPage)]
        sites = [Site(kind.server, servers, stack) for _, kind in cases]
        pages: list[HtmxPage] = []
        for (size, kind), site in zip(cases, sites, strict=True):
            count = min(kind.count, seconds)  # a quick trial has fewer pages
            for _ in range(count):
                pages.append(kind(site, size, stack))
                for page in pages:
                    if isinstance(page, SocketPage):
                        page.update()  # answers pings
        run(pages, 2 * INTERVAL)
        before = [site.cost() for site in sites]
        if run(pages, seconds) > seconds + INTERVAL:
            print("The machine is too busy to keep the pace, so periodic work counts too often.", file=sys.stderr)
        htmx = 0.0
        for (size, kind), site, start in zip(cases, sites, before, strict=True):
            end = site.cost()
            page_seconds = seconds * sum(page.site is site for page in pages)
            per_core = page_seconds / (end["seconds"] - start["seconds"])
            queries = 60 * (end["queries"] - start["queries"]) / page_seconds
            if kind is HtmxPage:
                htmx = per_core
            figures = f"{per_core:,.0f}", f"{per_core / htmx:.2f}", f"{queries:.1f}"
            rows.append((str(size), kind.way, *figures))
    return rows


def main(seconds: int = 60) -> None:
    servers = harness.set_up("django.contrib.sessions")
    from django.contrib.auth.models import Group, User

    from dref_django import track

    track(Group, using="redis")
    User.objects.create(username="ann")
    Group.objects.bulk_create(Group(pk=number, name=f"row {number}") for number in range(1, max(SIZES) + 1))
    harness.table(HEAD, measure(servers, seconds))


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
