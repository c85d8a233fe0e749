"""Nothing waits forever in frozen time, or afterwards. freezegun stops `time.monotonic()` at a date, decades ahead."""

import pytest

from tests.fields.site import ModelSite
from tests.releases.stores import new_database
from tests.support.dead_server import DEAD_PORT
from tests.support.patience import PATIENCE

PRELUDE = f"""
import asyncio, queue
from freezegun import freeze_time
from dref_django import Unavailable, lock, schedule, start_schedules
from dref_django.core import event_loop
PATIENCE = {PATIENCE}
visits = Counter("visits")
"""
USE = """
assert "FAILED" not in manage("migrate")
runs, changes = queue.SimpleQueue(), queue.SimpleQueue()
job = schedule(every=1, name="job")(lambda: runs.put(1))

def use():
    with lock("visits"):
        for _ in range(3):
            value = visits.increment()
            while changes.get(timeout=PATIENCE).value != value:
                pass
    while not runs.empty():
        runs.get()
    runs.get(timeout=PATIENCE)

with freeze_time("2020-01-01"):
    subscription = visits.on_change(changes.put)
    start_schedules()
    use()
use()
"""


@pytest.fixture
def site(tmp_path, redis_server):
    return ModelSite(tmp_path, redis_server.url)


def test_changes_arrive_and_schedules_run_on_redis(site):
    site.run(PRELUDE + USE)


def test_changes_arrive_and_schedules_run_on_postgres(site, postgres_server):
    backends = {"default": {"BACKEND": "postgres", "TIMEOUT": PATIENCE}}
    with new_database(postgres_server.url) as database:
        site.run(PRELUDE + USE, DATABASES={"default": database}, DREF_BACKENDS=backends)


def test_changes_arrive_and_schedules_run_on_raft(site, tmp_path):
    backends = {"default": {"BACKEND": "raft", "TIMEOUT": PATIENCE, "OPTIONS": {"DATA_DIR": str(tmp_path / "raft")}}}
    as_command = 'sys.argv[:] = ["manage.py", "test"]'  # a command waits a moment before it runs the node
    site.run(PRELUDE + as_command + USE, DREF_BACKENDS=backends, DREF_TEST_BACKEND=None)


def test_timer_of_the_background_loop_outlasts_frozen_time(site):
    program = """
async def start_timer():
    return asyncio.ensure_future(asyncio.sleep(0.01))

with freeze_time("2020-01-01"):
    timer = event_loop.submit(start_timer()).result(PATIENCE)
event_loop.submit(asyncio.wait([timer])).result(PATIENCE)
"""
    site.run(PRELUDE + program)


def test_buffered_changes_of_frozen_time_are_written(site):
    program = """
from dref_django import Series
from tests.support.processes import wait_until
sales = Series("sales", flush_interval=0.1)

with freeze_time(tick=True):
    Counter("visits", flush_interval=0.1).increment()
    sales.add(1)
wait_until(lambda: visits.get() == 1, "the counter", PATIENCE)
wait_until(lambda: sales.total("1d") == 1, "the series", PATIENCE)
"""
    site.run(PRELUDE + program)


OUTAGE = """
with freeze_time("2020-01-01"):
    try:
        visits.get()
    except Unavailable:
        pass
    else:
        raise AssertionError("the server is down")
"""


def test_outage_raises_in_frozen_time(site):
    options = {"URL": f"redis://127.0.0.1:{DEAD_PORT}"}
    site.run(PRELUDE + OUTAGE, DREF_BACKENDS={"default": {"BACKEND": "redis", "TIMEOUT": 1, "OPTIONS": options}})


def test_postgres_is_used_again_after_an_outage_in_frozen_time(site, postgres_server):
    program = """
import psycopg
from dref_django.backends import get_backend
from dref_django.core.commands import Read
assert "FAILED" not in manage("migrate")

def allow_connections(is_allowed):
    with psycopg.connect(settings.SERVER, autocommit=True) as connection:
        connection.execute(f'ALTER DATABASE "{settings.DATABASES["default"]["NAME"]}" ALLOW_CONNECTIONS {is_allowed}')

allow_connections(False)
"""
    afterwards = """
allow_connections(True)
get_backend().execute([Read("visits")], timeout=PATIENCE)
"""
    program += OUTAGE + afterwards
    backends = {"default": {"BACKEND": "postgres", "TIMEOUT": 1}}
    with new_database(postgres_server.url) as database:
        site.run(PRELUDE + program, DATABASES={"default": database}, DREF_BACKENDS=backends, SERVER=postgres_server.url)
