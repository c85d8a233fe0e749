"""Forty workers on a server that allows a hundred connections: a burst in each leaves room for Django's own queries."""

import pytest

from dref_django.backends.base import Params
from dref_django.backends.postgres import PostgresBackend
from tests.faults.labs import PostgresLab
from tests.support.children import Child
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.servers import PostgresServer

pytestmark = pytest.mark.trial

WORKERS = 40
INCREMENTS = 50
SITE = f"""
import os, threading
from concurrent.futures import ThreadPoolExecutor
from django.db import connections
from dref_django.backends.postgres import pool

pool.STUCK = pool.SILENT = {FOR_EVER}  # a slow machine must not pass for a locked row

def burst():
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda number: Counter(f"hits:{{number % 8}}").increment(), range({INCREMENTS})))

def serve(start):
    os.read(start, 1)  # the end of the file, once all workers are there
    bursting = threading.Thread(target=burst)
    bursting.start()
    while bursting.is_alive():
        with connections["postgres"].cursor() as cursor:
            cursor.execute("SELECT 1")
        bursting.join(0.05)

start, go = os.pipe()
workers = []
for _ in range({WORKERS}):
    workers.append(os.fork())
    if not workers[-1]:
        os.close(go)
        try:
            serve(start)
        except BaseException as error:
            say("failed", repr(error))
        os._exit(0)
os.close(go)
for worker in workers:
    os.waitpid(worker, 0)
say("total", sum(Counter(f"hits:{{number}}").get() for number in range(8)))
"""


def test_burst_in_forty_workers_leaves_room_for_django(monkeypatch: pytest.MonkeyPatch) -> None:
    with PostgresServer(fsync=False, max_connections=100) as server:
        PostgresLab.migrate(server)
        monkeypatch.setenv("DREF_TEST_POSTGRES_URL", server.url)
        backend = PostgresBackend(Params(timeout=PATIENCE, options={"DATABASE_ALIAS": "postgres"}))
        with Child(SITE, backend) as child:
            assert child.hears_all("total", 4 * PATIENCE) == [["total", WORKERS * INCREMENTS]]
