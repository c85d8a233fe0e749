"""What does `{% dref_presence %}` add to the cost of a poll?

Signed-in pages show one counter, with or without the tag. All members of a room poll every 2 s and renew their visits
when they are due, for 18 s of simulated time. "busy" has a join or a leave before each round of polls, so that every
poll sends the names, and a changed counter. Plain polls run in between.

The figures are the processor time of one process, which calls Django's WSGI handler with the middleware of a new
project. The time of the backend's server is not included. Other rooms have one member each.

`python -m benchmarks.live.presence 10` is a quick trial with 10 members.
"""

import json
import sys
import time
from collections.abc import Sequence
from io import BytesIO
from typing import Any, Final

from benchmarks import harness
from benchmarks.live.polling_site import STARTPROJECT

MEMBERS: Final = (10, 1_000)
OTHER_ROOMS: Final = (0, 10_000)
INTERVAL: Final = 2
ROUNDS: Final = 9
POLLS: Final = 500
"""The fewest polls of a measurement. A small room runs for more rounds."""
HEAD: Final = (
    "backend",
    "members",
    "other rooms",
    "room",
    "µs per plain poll",
    "µs with the tag",
    "ratio of costs",
    "backend requests per poll",
)

urlpatterns: list[Any] = []


class Meter:
    """Sums the processor time and the backend requests of polls."""

    def __init__(self) -> None:
        self.polls = 0
        self.seconds = 0.0
        self.requests = 0


class Site:
    def __init__(self, alias: str) -> None:
        from django.core.handlers.wsgi import WSGIHandler

        from dref_django import backends
        from dref_django.backends import observing
        from dref_django.testing import ManualClock

        self.clock = ManualClock()
        self.backend = backends.get_backend(alias)
        self.backend.clock = self.clock
        backends.install("default", self.backend)
        self._handler = WSGIHandler()
        self._requests = 0
        observing.add(self._count)

    def _count(self, executed: object) -> None:
        self._requests += 1

    def poll(self, cookie: str, question: dict[str, Any], meter: Meter) -> Any:
        environ = {
            "REQUEST_METHOD": "GET",
            "PATH_INFO": "/dref/poll/",
            "HTTP_HOST": "localhost",
            "HTTP_COOKIE": cookie,
            "HTTP_DREF_REFRESH": "poll",
            "HTTP_DREF_POLL": json.dumps(question),
            "wsgi.input": BytesIO(),
            "wsgi.url_scheme": "http",
        }
        requests = self._requests
        began = time.process_time()
        response = self._handler(environ, lambda *_: None)  # type: ignore[arg-type]
        response.close()
        meter.seconds += time.process_time() - began
        meter.requests += self._requests - requests
        meter.polls += 1
        return json.loads(response.getvalue())


class Page:
    """Polls as dref-poll.js and dref-presence.js do."""

    def __init__(self, site: Site, number: int, room: str = "") -> None:
        from django.contrib.auth.models import User
        from django.test import Client

        from dref_django.live.access import signed_rights

        user, _ = User.objects.get_or_create(username=f"visitor-{number}")
        browser = Client()
        browser.force_login(user)
        self._site = site
        self._cookie = f"sessionid={browser.session.session_key}"
        names = ["visits"]
        self._visits = {}
        if room:
            names.append(f"dref.part:count,names:dref.viewers:{room}")
            self._visits = {f"dref.viewers:{room}": f"tab-{number}"}
        issuer = signed_rights.Issuer(signed_rights.holder_of(user, browser.session))
        self._state: dict[str, Any] = {
            "names": names,
            "rights": {name: issuer.issue(name, "default") for name in names},
        }
        self._seen: dict[str, str] = {}
        self._ends_at = 0.0

    def poll(self, meter: Meter) -> None:
        from dref_django.locks.presence.presence_visits import DUE

        now = self._site.clock.monotonic()
        question = {**self._state, "seen": "".join(self._seen.values())}
        if self._visits and self._ends_at - now <= DUE / 1e6:
            question["visits"] = self._visits
        answer = self._site.poll(self._cookie, question, meter)
        self._state = {"pass": answer.get("pass") or self._state["pass"], "marks": answer["marks"]}
        for left in answer.get("visits", {}).values():
            assert left > 0
            self._ends_at = now + left
        for message in answer["messages"]:
            assert message["type"] == "snapshot", message
            self._seen[message["name"]] = message["epoch"]


def fill(site: Site, rooms: int) -> None:
    from dref_django.core.commands import Write
    from dref_django.locks.presence.presence_visits import Visit

    for start in range(0, rooms, 500):
        visits = [Visit(f"other-{number}", "tab") for number in range(start, min(start + 500, rooms))]
        site.backend.execute([Write(visit.entry, visit.content("", {}), ttl=10**12) for visit in visits])


def measure(site: Site, members: int, name: str) -> list[Sequence[str]]:
    from dref_django import Counter, Presence
    from dref_django.backends.flows import drive
    from dref_django.locks.presence.presence_visits import Visit

    plain = Page(site, 0)
    pages = [Page(site, number, name) for number in range(members)]
    for page in [plain, *pages, *pages]:
        page.poll(Meter())
    rows: list[Sequence[str]] = []
    for state in ("idle", "busy"):
        without, with_tag = Meter(), Meter()
        for number in range(max(ROUNDS, POLLS // members)):
            guest = Visit(name, f"guest-{number // 2}")
            if state == "busy":
                drive(site.backend, guest.end() if number % 2 else guest.begin(guest.content("", {})))
            for index, page in enumerate(pages):
                if index % max(members // 100, 1) == 0:
                    if state == "busy":
                        Counter("visits").increment()
                    plain.poll(without)
                site.clock.advance(INTERVAL / members)
                page.poll(with_tag)
        assert Presence(name).count() >= members
        costs = [1e6 * meter.seconds / meter.polls for meter in (without, with_tag)]
        figures = f"{costs[0]:,.0f}", f"{costs[1]:,.0f}", f"{costs[1] / costs[0]:.2f}"
        rows.append((state, *figures, f"{with_tag.requests / with_tag.polls:.2f}"))
    return rows


def main(*sizes: int) -> None:
    harness.set_up("django.contrib.sessions")
    from django.conf import settings
    from django.urls import include, path

    settings.MIDDLEWARE = STARTPROJECT
    settings.ALLOWED_HOSTS = ["localhost"]
    settings.DREF_LIVE = {"RECHECK": 3600}  # a new pass costs both pages a query, which would hide the difference
    settings.DATABASES["default"]["CONN_MAX_AGE"] = None
    settings.ROOT_URLCONF = __name__
    urlpatterns.append(path("dref/", include("dref_django.urls")))
    rows = []
    for alias in ("redis", "postgres"):
        site = Site(alias)
        for others in OTHER_ROOMS:
            fill(site, others)
            for members in sizes or MEMBERS:
                measured = measure(site, members, f"room-{members}-{others}")
                rows += [(alias, f"{members:,}", f"{others:,}", *row) for row in measured]
    harness.table(HEAD, rows)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
