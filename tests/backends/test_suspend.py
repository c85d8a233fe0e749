"""The backends that keep their own time go on counting while the machine sleeps."""

import time

import pytest

from tests.support.patience import PATIENCE
from tests.support.processes import run_python

PROGRAM = """
import time
from django.conf import settings

settings.configure(SECRET_KEY="secret")
from dref_django.backends import Params
from dref_django.backends.memory import MemoryBackend
from dref_django.backends.raft.backend import RaftBackend
from dref_django.core.commands import Add, Read, Write

backends = [MemoryBackend(Params()), RaftBackend(Params(timeout={timeout}, options={{"DATA_DIR": {folder!r}}}))]
for backend in backends:
    backend.execute([Write("code", 1234, ttl=600_000_000), Add("n", 1)])

# As after eight hours of sleep: only CLOCK_MONOTONIC has stood still.
slept, read, wall = 8 * 3600, time.clock_gettime, time.time_ns
time.clock_gettime = lambda clock: read(clock) + slept * (clock == time.CLOCK_BOOTTIME)
time.time_ns = lambda: wall() + slept * 10**9
for backend in backends:
    print(backend.execute([Read("code")])[0].data, backend.execute([Add("n", 1)])[0].data)
"""


@pytest.mark.trial
@pytest.mark.skipif(not hasattr(time, "CLOCK_BOOTTIME"), reason="imitates a suspend of Linux")
def test_values_expire_during_a_suspend_and_writes_go_on_after_it(tmp_path):
    printed = run_python(PROGRAM.format(timeout=PATIENCE, folder=str(tmp_path)), silent=False)
    assert printed.splitlines() == ["None 2", "None 2"]
