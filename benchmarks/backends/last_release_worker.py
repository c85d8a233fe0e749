"""A process of `last_release`. It makes the call that each line of its input names, and answers with a line.

valgrind and strace end one count and begin the next at each call of `getppid`.
"""

import asyncio
import json
import os
import sys
from collections.abc import Callable
from importlib import import_module
from pathlib import Path

import django
from django.conf import settings

import dref_django
from dref_django import Counter, lock
from dref_django.refs import base


def take_lock() -> None:
    with lock("order", ttl=3600):
        pass


async def atake_lock() -> None:
    async with lock("order", ttl=3600):
        pass


def main(tree: str, given: str, page_calls: str) -> None:
    assert Path(dref_django.__file__).parents[1] == Path(tree), "another release was imported"
    options = json.loads(given)
    sys.path.append(str(Path(__file__).parent))  # the package `benchmarks` is not in the release's tree
    settings.configure(
        SECRET_KEY="benchmarks",
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "dref_django"],
        ALLOWED_HOSTS=["shop"],
        ROOT_URLCONF="last_release_pages",
        **options,
    )
    django.setup()
    visits = Counter("visits")
    loop = asyncio.new_event_loop()
    calls: dict[str, Callable[[], object]] = {
        "increment": visits.increment,
        "lock": take_lock,
        "async increment": lambda: loop.run_until_complete(visits.aincrement()),
        "async lock": lambda: loop.run_until_complete(atake_lock()),
        "mark": os.getppid,
    }
    if int(page_calls):
        base.LONGEST_BLOCK = 60  # type: ignore[misc]  # under valgrind, a page can take longer than a template waits
        calls |= import_module(settings.ROOT_URLCONF).pages(int(page_calls))
        calls |= import_module("last_release_rows").calls(take_lock)
    for line in sys.stdin:
        calls[line.strip()]()
        print(flush=True)
    loop.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
