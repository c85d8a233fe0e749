"""A worker process that sells one item after the other, until it is told to stop.

It runs on earlier releases too. Each line on its input names a method of `Seller`; it answers with a line of JSON.
"""

import json
import sys
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import django
from django.conf import settings
from django.core.management import call_command

import dref_django
from dref_django.backends import get_backend
from dref_django.backends.raft.cluster.diagnosis import leader_status
from dref_django.backends.raft.node import driver

STOCK = 30
"""Pieces of each item. They are few, so that the workers often race for a last piece."""
THREADS = 2


def stock_of(item):
    return dref_django.Counter(f"stock:{item}", default=STOCK)


class Seller:
    def __init__(self):
        self._items = [0]
        self._stopping = threading.Event()
        self._sold = []
        self._unknown = []
        self._threads = []

    def migrate(self):
        call_command("migrate", verbosity=0)

    def start(self, first_item):
        self._items = [first_item]
        pool = ThreadPoolExecutor(THREADS)
        self._threads = [pool.submit(self._sell, first_item) for _ in range(THREADS)]

    def _sell(self, item):
        while not self._stopping.is_set():
            try:
                self._sold.append((item, stock_of(item).decrement(floor=0)))
            except dref_django.OutOfBounds:
                item += 1
                self._items.append(item)
            except dref_django.OutcomeUnknown:
                self._unknown.append(item)

    def progress(self):
        """Returns the item that is on sale, and the number of sales so far. Raises the error that ended a thread."""
        for thread in self._threads:
            if thread.done():
                thread.result()
        return {"item": max(self._items), "sales": len(self._sold)}

    def finish(self):
        """Stops selling. Returns each sale, and the item of each call with an unknown outcome."""
        self._stopping.set()
        for thread in self._threads:
            thread.result()
        return self._sold, self._unknown

    def pieces_left(self, items):
        return [stock_of(item).get() for item in range(items)]

    def attach(self):
        """Starts the Raft node, and does not wait for a leader."""
        get_backend("default").attach()

    def leader_status(self):
        return leader_status(get_backend("default"))


def keep_the_whole_log():
    """Prevents Raft's snapshots, so that a node which starts must apply every entry again."""
    driver.SNAPSHOT_REQUESTS = sys.maxsize


def main(tree, backend, database):
    assert Path(dref_django.__file__).parents[1] == Path(tree), "another release was imported"
    settings.configure(
        SECRET_KEY="only for the tests of releases",
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "dref_django"],
        DATABASES={"default": database},
        DREF_BACKEND=backend,
    )
    keep_the_whole_log()
    django.setup()
    seller = Seller()
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        if method == "exit":
            return
        try:
            answer = ["answer", getattr(seller, method)(*arguments), None]
        except Exception:
            answer = ["answer", None, traceback.format_exc()]
        sys.stdout.write(json.dumps(answer) + "\n")
        sys.stdout.flush()
