"""A process forks while the query for a live column is inside SQLite."""

import pytest

from tests.support.forked import run

PROGRAM = """
import asyncio, os, threading
import django
from django.conf import settings
del settings.DATABASES["pg"]
settings.DATABASES["default"].update(NAME={database!r})
django.setup()
from django.db import connection, models
from django.db.backends.signals import connection_created
from dref_django import Counter
from dref_django.core.process import lifecycle, fork_delays
from dref_django.live.delivery.column_queries import Queries
from dref_django.live.sources.columns import Table

class Product(models.Model):
    price = models.IntegerField()

    class Meta:
        app_label = "dref_django"
        db_table = "product"

reading = threading.Event()
forking = threading.Event()
lifecycle.register(lifecycle.Stage.LIVE, before_fork=forking.set)
fork_delays.LONGEST_WAIT = 60

def until_the_fork():
    reading.set()
    forking.wait()

def add_function(connection, **_):
    connection.connection.create_function("until_the_fork", 0, until_the_fork)

connection_created.connect(add_function)
connection.cursor().execute("CREATE TABLE stored AS SELECT 1 AS id")
connection.cursor().execute("CREATE VIEW product AS SELECT id, until_the_fork() AS price FROM stored")
connection.close()

query = Queries().read(Table(Product, "default", "", Counter("changes")), [1], ["price"])
threading.Thread(target=asyncio.run, args=[query]).start()
reading.wait()
if not os.fork():
    connection.cursor().execute("BEGIN EXCLUSIVE")
    os._exit(0)
print(os.wait()[1])
"""


@pytest.mark.trial
def test_child_does_not_find_the_database_locked(tmp_path):
    done = run(PROGRAM.format(database=str(tmp_path / "database")))
    assert done.stdout.strip() == "0", done.stderr
