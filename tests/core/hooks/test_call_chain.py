"""What is wrapped in asgiref and Django, and from when. Each test needs a process in which nothing has run yet."""

from tests.support.forked import run

SITE = """
import django
from asgiref.sync import SyncToAsync, async_to_sync
from django.conf import settings
from django.db import connection, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
before = SyncToAsync.__call__, dict(vars(BaseDatabaseWrapper))
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(INSTALLED_APPS=["dref_django"], DATABASES={"default": database}, DREF_BACKEND="memory")
django.setup()
"""


def test_first_lock_of_a_process_is_kept_until_the_commit():
    program = """
async def bill():
    from dref_django import lock
    assert SyncToAsync.__call__ is before[0]
    async with lock("a") as held:
        return held

with transaction.atomic():
    held = async_to_sync(bill)()
    connection.close()  # SQLite in memory ignores it
    held.check()
assert held.released
assert dict(vars(BaseDatabaseWrapper)) == before[1]
"""
    ended = run(SITE + program)
    assert (ended.returncode, ended.stderr) == (0, "")


def test_async_to_sync_needs_no_settings():
    program = """
import asyncio, os
os.environ.pop("DJANGO_SETTINGS_MODULE", None)
from asgiref.sync import async_to_sync
from dref_django import lock
print(async_to_sync(asyncio.sleep)(0, "done"))
"""
    ended = run(program)
    assert (ended.stdout, ended.stderr) == ("done\n", "")
