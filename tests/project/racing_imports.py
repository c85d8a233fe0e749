"""Runs two first requests of a new worker so that their imports overlap: `python -m ... RACE`.

The first thread stops at one import, until the second has finished or waits for a module that the first is loading.
"""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from fnmatch import fnmatch
from importlib import import_module

import django
from django.conf import settings
from django.core.cache import caches

import dref_django
from example_project.servers.processes import wait_until
from tests.support.patience import PATIENCE


@dataclass
class Cart:
    items: int = 0


def make_backend():
    import_module("dref_django.backends").get_backend()


def use_django_redis():
    assert caches["default"].client
    assert import_module("redis").exceptions


RACES = {
    "redis-py": ("redis._parsers.*", make_backend, use_django_redis),
    "backends": ("dref_django.backends.settings", lambda: dref_django.Counter, lambda: dref_django.client_address),
    "codecs": (
        "dref_django.core.codecs",
        lambda: __import__("dref_django.core.codecs.scalars"),  # `import_module` raises no audit event for the package
        lambda: import_module("dref_django.core.codecs").Schema,
    ),
    "msgspec": ("msgspec._core", lambda: import_module("msgspec"), lambda: dref_django.DRef("cart", Cart()).get()),
}
"""For each race: the import at which the first thread stops, and what each thread does."""


def is_awaited(thread_id):
    """Whether a thread waits for the lock of a module that this one is loading."""
    frames = [frame for frame in sys._current_frames().values() if frame.f_code.co_name == "acquire"]
    return any(getattr(frame.f_locals.get("self"), "owner", None) == thread_id for frame in frames)


def race(stop_at, first, second):
    second_may_begin = threading.Event()

    def stop(event, arguments):
        if event == "import" and fnmatch(arguments[0], stop_at) and not second_may_begin.is_set():
            second_may_begin.set()
            wait_until(lambda: late.done() or is_awaited(threading.get_ident()), "the second thread", PATIENCE)

    def follow():
        assert second_may_begin.wait(PATIENCE)
        second()

    sys.addaudithook(stop)
    with ThreadPoolExecutor(1) as pool:
        late = pool.submit(follow)
        try:
            first()
        finally:
            second_may_begin.set()
        late.result()


if __name__ == "__main__":
    name = sys.argv[1]
    settings.configure(
        INSTALLED_APPS=["dref_django"],
        DREF_BACKEND="redis://127.0.0.1/2" if name == "redis-py" else "memory",  # nothing connects
        CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": "redis://127.0.0.1/1"}},
    )
    django.setup()
    race(*RACES[name])
