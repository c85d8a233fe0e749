"""A process that exits releases its locks while its background threads still run."""

import pytest

from tests.fields.site import ModelSite
from tests.support.on_mysql import is_on_mysql

PROGRAM = """
import atexit, threading
from dref_django.fields.mirror.flusher import Flusher
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

manage("makemigrations shop"), manage("migrate")
flusher = Flusher("default", lag=0.1, ttl=FOR_EVER)
thread = threading.Thread(target=flusher.run, daemon=True)
thread.start()
wait_until(lambda: flusher.leads, "the flusher to lead", PATIENCE)

atexit._run_exitfuncs()
thread.join(PATIENCE)  # as if another package's exit handler took a while
assert not thread.is_alive()
"""


@pytest.mark.trial
def test_ordinary_exit_warns_of_nothing(tmp_path, redis_server):
    site = ModelSite(tmp_path, redis_server.url)
    site.models("class Item(models.Model):\n    sold = DRefCounterField(mirror=True)")
    options = {} if is_on_mysql() else {"transaction_mode": "IMMEDIATE"}
    assert site.run(PROGRAM, DATABASES={"default": site.database("db", OPTIONS=options)}) == ""
