"""A process forks while its flusher is inside SQLite, on any backend."""

import pytest

from tests.support.forked import run

PROGRAM = """
import os, threading
import django
from django.conf import settings
del settings.DATABASES["pg"]
settings.DATABASES["default"].update(NAME={database!r})
django.setup()
from django.db import connection, models
from django.db.backends.signals import connection_created
from dref_django.core.process import lifecycle, fork_delays
from dref_django.fields import DRefCounterField
from dref_django.fields.mirror.flusher import Flusher

class Product(models.Model):
    likes = DRefCounterField(mirror=True)

    class Meta:
        app_label = "dref_django"

writing = threading.Event()
forking = threading.Event()
lifecycle.register(lifecycle.Stage.LIVE, before_fork=forking.set)
fork_delays.LONGEST_WAIT = 60

def until_the_fork():
    writing.set()
    forking.wait()

def add_function(connection, **_):
    connection.connection.create_function("until_the_fork", 0, until_the_fork)

connection_created.connect(add_function)
with connection.schema_editor() as editor:
    editor.create_model(Product)
Product.objects.create().likes.increment()
trigger = "CREATE TRIGGER slow AFTER UPDATE ON dref_django_product BEGIN SELECT until_the_fork(); END"
connection.cursor().execute(trigger)
connection.close()

def flush():
    flusher = Flusher("default")
    flusher.compare(each for each in flusher.sources() if each.columns.model is Product)
    with fork_delays.delaying_forks(connection):  # as the flusher's own thread does
        connection.close()

threading.Thread(target=flush).start()
writing.wait()
if not os.fork():
    connection.cursor().execute("BEGIN EXCLUSIVE")
    os._exit(0)
print(os.wait()[1])
"""


@pytest.mark.trial
def test_child_does_not_find_the_database_locked(tmp_path):
    done = run(PROGRAM.format(database=str(tmp_path / "database")))
    assert done.stdout.strip() == "0", done.stderr
