"""What can one request of a guest cost?

It sends the worst requests that we know, and seeded random ones, each as large as its transport allows. The random ones
repeat a short pattern in one place of a name, a token or a ticket, which is how super-linear parsers show themselves.
"""

import asyncio
import json
import logging
import random
import time
import tracemalloc
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from benchmarks import harness

POLL: Final = 2 * 2**20
MESSAGE: Final = 64 * 2**10
ROUNDS: Final = 2
"""Random patterns for each place."""
PIECES: Final = (*"%,.:|?~/@&=+-_0a9 é٣", "%2E", "%FF", "1s", "e9", "dref.part:", "dref.changed:")
PLACES: Final = (
    ("dref.part:{text}{n}:menu", 1900),
    ("dref.part:{text}:ref{n}", 600),
    ("dref.part:{n}|{text}:menu", 600),
    ("dref.column:{text}{n}", 1900),
    ("dref.column:auth.group.{n}{text}.name", 1900),
    ("dref.column:{text}/auth.group.{n}.name", 1900),
    ("dref.series:sales?n={n}&window={text}", 150),
    ("dref.series:sales?n={n}&window=1h&tz=-{text}", 150),
    ("dref.flag:{text}{n}", 180),
    ("dref.changed:{text}{n}", 180),
    ("dref.presence:{text}{n}", 180),
)

urlpatterns: list[Any] = []


def filled(size: int, name: str, text: str = "", signature: str = "") -> str:
    """A request with as many such names as fit, up to 3,000."""

    def request(count: int) -> str:
        names = [name.format(n=number, text=text) for number in range(1000, 1000 + count)]
        signed = dict.fromkeys(names, signature) if signature else {}
        return json.dumps({"type": "watch", "names": names, "rights": signed, "tickets": signed})

    each = len(request(2)) - len(request(1))
    return request(min((size - 200) // each, 3000))


def known(size: int) -> dict[str, str]:
    return {
        "3,000 plain names": filled(size, "ref{n}"),
        "names with 990 paths each": filled(size, "dref.part:{text}:ref{n}", "%," * 990),
        "spellings of a 50 KB value": filled(size, "dref.part:,{n}:menu"),
        "different parts of that value": filled(size, "dref.part:{n}:menu"),
        "spellings of a chart of 1,440 points": filled(size, "dref.series:sales?window=1d&step=1m&n={n}"),
        "columns of unknown tenants": filled(size, "dref.column:@{text}/auth.group.{n}.name", "%FF" * 96),
        "columns with escaped keys": filled(size, "dref.column:auth.group.{n}{text}.name", "%2E;" * 160),
        "forged tokens and tickets": filled(size, "{text}{n}", "a" * 150, "s:1:" + "a" * 43),
        "nested lists": '{"names":[' + ",".join(["[" * 100 + "]" * 100] * (size // 202)) + "]}",
        "digests of values": json.dumps({"seen": random.Random(0).randbytes(size // 2 - 20).hex()}),
    }


def fuzzed(size: int) -> Iterator[str]:
    chance = random.Random(0)
    for name, length in PLACES * ROUNDS:
        pattern = "".join(chance.choices(PIECES, k=chance.randint(1, 3)))
        text = (pattern * length)[:length]
        yield filled(size, name, text, chance.choice(["", text[:100] + ":a"]))


def poll(body: str) -> None:
    from django.test import Client

    extra: dict[str, Any] = {"wsgi.multiprocess": False}
    Client(**extra).post("/poll/", body, content_type="application/json", headers={"DRef-Refresh": "poll"})


def ofrep(body: str) -> None:
    from django.test import Client

    Client().post("/ofrep/v1/evaluate/flags", body, content_type="application/json")


def message(body: str) -> None:
    asyncio.run(_message(body))


async def _message(body: str) -> None:
    """Waits until each name has an answer. A websocket and an event stream both hand their request to this class."""
    from django.contrib.auth.models import AnonymousUser

    from dref_django.live import policy, settings
    from dref_django.live.page.connection import PageConnection

    sent: asyncio.Queue[Any] = asyncio.Queue()
    page = PageConnection("default", settings.configured(), policy.configured(), AnonymousUser(), sent.put, sent.put)
    await page.open()
    await page.receive(body)
    waiting = None
    while waiting != set():
        answer = json.loads(await asyncio.wait_for(sent.get(), 60))
        if answer["type"] == "ping":
            await page.receive(json.dumps({**answer, "type": "pong"}))
        elif answer["type"] == "watching":
            waiting = set(answer["names"])
        elif answer["type"] == "error" and "names" not in answer:
            break
        elif waiting:
            waiting -= {answer.get("name"), *answer.get("names", ())}
    await page.end()


def seconds(send: Callable[[str], object], body: str) -> float:
    began = time.process_time()
    send(body)
    return time.process_time() - began


def worst(send: Callable[[str], object], bodies: list[str]) -> str:
    """The CPU time of the slowest request (best of two runs), and its peak memory."""
    slowest = max(bodies, key=partial(seconds, send))
    cpu = min(seconds(send, slowest) for _ in range(2))
    tracemalloc.start()
    send(slowest)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    return f"{cpu * 1000:,.0f} ms, {peak / 1e6:.0f} MB"


def set_up() -> list[object]:
    """Returns the declared objects, which must stay alive."""
    import django
    from django.conf import settings
    from django.core.management import call_command
    from django.urls import include, path

    settings.configure(
        SECRET_KEY="only-for-benchmarks",
        ALLOWED_HOSTS=["testserver"],
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "dref_django"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "file:db?mode=memory&cache=shared"}},
        ROOT_URLCONF=__name__,
        DREF_BACKEND="memory",
    )
    django.setup()
    from django.contrib.auth.models import Group

    from dref_django import DRef, Flag, Series, track

    logging.disable(logging.WARNING)
    call_command("migrate", verbosity=0)
    urlpatterns.extend([path("", include("dref_django.urls")), path("", include("dref_django.live.ofrep"))])
    DRef[Any]("menu").set({f"dish {number}": "x" * 36 for number in range(1000)})
    sale = Flag("sale")
    sale.roll_out(percent=50)
    return [sale, Series("sales", keep={"1m": "1d"}), track(Group, live=["name"])]


def main() -> None:
    _declared = set_up()
    from django.test import override_settings

    from dref_django.live.policy import AsRendered

    class Open(AsRendered):
        def allows(self, user: Any, ref_name: str, action: str) -> bool:
            return True

    def row(title: str, send: Callable[[str], object], bodies: list[str]) -> tuple[str, ...]:
        by_default = worst(send, bodies)
        with override_settings(DREF_POLICY=Open):
            return title, by_default, worst(send, bodies), worst(json.loads, bodies)

    rows = [row(f"poll: {title}", poll, [body]) for title, body in known(POLL).items()]
    rows.append(row(f"poll: the worst of {len(PLACES) * ROUNDS} random ones", poll, [*fuzzed(POLL)]))
    messages = [*known(MESSAGE).values(), *fuzzed(MESSAGE)]
    rows.append(row("websocket or event stream: the worst of all these, at 64 KiB", message, messages))
    contexts = [json.dumps({"context": {"targetingKey": "9" * length}}) for length in (16_000, POLL)]
    rows.append(row("OFREP: a key of 16 KB or 2 MiB", ofrep, contexts))
    harness.table(("CPU time, peak memory", "default policy", "every name allowed", "json.loads alone"), rows)
