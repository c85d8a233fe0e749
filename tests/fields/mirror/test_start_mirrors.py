"""`start_mirrors()` in a `wsgi.py` that is loaded before the workers are forked, as `gunicorn --preload` does."""

from pathlib import Path

import pytest

from tests.support.processes import run_python
from tests.support.servers import HasUrl

PROGRAM = """
import os, signal, sys, time, warnings
# The child inherits the connection of the parent's flusher, and must not close it. Python warns of that.
os.register_at_fork(after_in_child=lambda: warnings.filterwarnings("ignore", "unclosed database"))
import django
from django.conf import settings
del settings.DATABASES["pg"]
settings.DATABASES["default"]["NAME"] = {database!r}  # Django never closes one in memory
settings.DREF_BACKENDS = {{"default": {{"BACKEND": "redis", "OPTIONS": {{"URL": {url!r}}}, "KEY_PREFIX": {prefix!r}}}}}
del settings.DREF_BACKEND
django.setup()
from dref_django.fields import start_mirrors, stop_mirrors

start_mirrors()
time.sleep({delay})  # no wait: the moment of the fork
worker = os.fork()
if not worker:
    signal.alarm(60)
    from django.core.signals import request_started
    from dref_django import Counter
    from dref_django.fields.mirror.flusher import Flusher
    from dref_django.locks.inspection import lock_info

    Counter("visits").increment()
    request_started.send(None)
    while (info := lock_info(Flusher("default").lock_name)) is None or info.pid != os.getpid():
        time.sleep(0.01)
    os._exit(0)
stop_mirrors()
print(os.waitstatus_to_exitcode(os.waitpid(worker, 0)[1]))
"""


@pytest.mark.trial
@pytest.mark.parametrize("delay", [0, 0.003, 0.03])
def test_forked_worker_uses_refs_and_takes_over(redis_server: HasUrl, delay: float, tmp_path: Path) -> None:
    database = str(tmp_path / "database")
    program = PROGRAM.format(url=redis_server.url, prefix=f"start-mirrors-{delay}", delay=delay, database=database)
    assert run_python(program).strip() == "0"


@pytest.mark.trial
def test_forked_worker_reports_no_lag_of_its_parent() -> None:
    program = """
import os
import django
django.setup()
from dref_django.fields.mirror.flusher import Flusher

flusher = Flusher("default")
flusher.leads = True
assert Flusher.lags() == {"default": 0}
if not os.fork():
    print(Flusher.lags(), flush=True)
    os._exit(0)
os.wait()
"""
    assert run_python(program).strip() == "{}"
