"""A user's first program: `python smoke.py EXTRA [URL]` counts and locks with what the extra has installed."""

import asyncio
import sys
import tempfile
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from zoneinfo import ZoneInfo

import django
from django.conf import settings
from django.core.management import call_command


def configure(extra: str, url: str, directory: str) -> None:
    backend: Any = "postgres" if extra == "postgres" else "memory"
    if extra == "raft":
        backend = {"BACKEND": "raft", "OPTIONS": {"DATA_DIR": Path(directory, "dref-data")}}
    if extra == "redis":
        backend = {"BACKEND": "redis", "OPTIONS": {"URL": url}}
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": Path(directory, "site.sqlite3")}
    if extra == "postgres":
        server = urlsplit(url)
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "postgres"}
        database |= {"HOST": server.hostname, "PORT": server.port}
    settings.configure(
        BASE_DIR=Path(directory),
        SECRET_KEY="for the length of this program",
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.admin", "dref_django"],
        DATABASES={"default": database},
        USE_TZ=True,
        ALLOWED_HOSTS=["shop.example"],
        DREF_BACKEND=backend,
        DREF_METRICS=extra == "metrics",
        DREF_TRACING=extra == "otel",
    )
    django.setup()


def use(extra: str) -> None:
    from dref_django import Counter, DRef, lock

    call_command("migrate", verbosity=0)
    visits = Counter("visits")
    visits.delete()
    with lock("billing", timeout=10):
        assert visits.increment() == 1
    if extra == "msgspec":
        import msgspec

        cart = msgspec.defstruct("Cart", [("items", int)])
        DRef("cart", type=cart).set(cart(3))
        assert DRef("cart", type=cart).get() == cart(3)
    if extra == "schedules":
        from dref_django.schedules.timetable import Cron

        assert "03:00" in Cron("0 3 * * mon-fri", ZoneInfo("UTC")).words
    if extra == "metrics":
        import prometheus_client

        assert b"dref_operations_total" in prometheus_client.generate_latest()
    if extra == "channels":
        asyncio.run(greet())


async def greet() -> None:
    """A page connects, and is welcomed by the websocket."""
    from asgiref.testing import ApplicationCommunicator
    from channels.routing import URLRouter

    from dref_django.live.routing import websocket_urlpatterns

    headers = [(b"host", b"shop.example"), (b"origin", b"http://shop.example")]
    scope = {"type": "websocket", "path": "/dref/ws/", "headers": headers, "subprotocols": []}
    page: Any = ApplicationCommunicator(URLRouter(websocket_urlpatterns), scope)  # type: ignore[no-untyped-call]
    await page.send_input({"type": "websocket.connect"})
    assert (await page.receive_output(10))["type"] == "websocket.accept"
    assert '"hello"' in (await page.receive_output(10))["text"]
    await page.send_input({"type": "websocket.disconnect", "code": 1000})
    await page.wait(10)


if __name__ == "__main__":
    _, extra, url = sys.argv
    with tempfile.TemporaryDirectory() as directory:
        configure(extra, url, directory)
        use(extra)
    print("works")
