"""A web server that runs a schedule while it loads the application, and then forks its workers."""

from tests.fields.site import ModelSite

PRELOAD = """
import threading
from django.db import connection
from dref_django import schedule, start_schedules
from dref_django.schedules import records
from dref_django.schedules.background import stop_schedules
from tests.backends.identity.preloading import session_of_worker
from tests.support.patience import PATIENCE

sessions, has_queried = [], threading.Event()

@schedule(every="300d", name="tidy")
def tidy():
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        sessions.extend(cursor.fetchone())
    has_queried.set()

start_schedules()
records.run_now("tidy", "ann")
assert has_queried.wait(PATIENCE)
stop_schedules()
sessions += [session_of_worker(), session_of_worker()]
assert len(set(sessions)) == 3, sessions
tidy()
assert sessions[-1] == sessions[0], "the parent keeps its connection"
"""


def check_that_workers_share_no_connection(folder, database):
    ModelSite(folder, "").run(PRELOAD, DATABASES={"default": database}, DREF_BACKENDS={"default": "memory"})
