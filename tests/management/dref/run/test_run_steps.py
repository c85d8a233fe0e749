"""`manage.py dref run` holds its lock until the steps of a stopped command have ended."""

import os
import select
import signal
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from dref_django import LockTimeout, lock
from dref_django.backends import Params
from dref_django.backends.raft.backend import RaftBackend
from dref_django.locks.inspection import lock_info
from dref_django.management.dref.console import exits
from tests.management.run_command import Run
from tests.support.children import Child
from tests.support.kinds import installed, make
from tests.support.patience import PATIENCE
from tests.support.processes import running, send, wait_until

pytestmark = [pytest.mark.trial, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]

STEP = [sys.executable, "-I", "-S", str(Path(__file__).with_name("step.py"))]
UNHURRIED = "--ttl 3000 --grace 600"


@pytest.fixture
def backend(request):
    with installed(make("redis", request)) as made:
        yield made


@pytest.fixture
def start():
    """Runs a shell script in which "$@" is the step. Returns the run and the step's process id."""

    def start(backend, script='"$@"; true', options=UNHURRIED):
        run = Run(backend, "--lock", "job", *options.split(), "--", "sh", "-c", script, "sh", *STEP)
        stack.enter_context(closing(run))
        step = int(next_line(run))
        stack.callback(lambda: running(step) and send(signal.SIGKILL, step))
        return run, step

    with ExitStack() as stack:
        yield start


def next_line(run):
    assert select.select([run.process.stdout], [], [], PATIENCE)[0], "the step printed nothing"
    return run.process.stdout.readline().strip()


@pytest.mark.parametrize(
    ("script", "stop", "code"),
    [
        ('"$@"; true', signal.SIGTERM, 143),
        ('"$@"; true', signal.SIGHUP, 129),
        ('trap "exit 3" TERM; "$@" & wait', signal.SIGTERM, 3),
    ],
)
def test_step_cleans_up_under_the_lock(backend, start, script, stop, code):
    run, step = start(backend, script)
    run.process.send_signal(stop)
    assert next_line(run) == "SIGTERM"
    assert lock_info("job").held
    assert running(step)
    os.kill(step, signal.SIGUSR1)
    assert run.ends()[0] == code
    assert lock_info("job") is None


def test_step_is_killed_after_the_grace(backend, start):
    run, step = start(backend, options="--grace 0.1")
    run.process.terminate()
    assert run.process.wait(PATIENCE) == 143
    assert not running(step)


def test_step_ends_within_at_most(backend, start):
    run, step = start(backend, options="--at-most 4 --grace 0.1")
    assert run.process.wait(PATIENCE) == exits.LOST
    assert not running(step)


def test_step_ends_with_a_killed_watchdog(backend, start):
    run, step = start(backend)
    os.kill(run.watchdog, signal.SIGKILL)
    assert run.process.wait(PATIENCE) == exits.LOST
    assert not running(step)


def test_supervisor_stops_its_worker_in_its_own_way(backend, start):
    run, step = start(backend, """trap 'kill -INT $!; wait' TERM; "$@" & wait""")
    run.process.kill()
    assert next_line(run) == "SIGINT"
    os.kill(step, signal.SIGUSR1)
    assert run.ends()[1] == ""


def test_background_job_survives_a_reload_and_a_normal_end(backend, start):
    run, step = start(backend, 'trap "exit 0" HUP; "$@" & wait')
    run.process.send_signal(signal.SIGHUP)
    assert run.process.wait(PATIENCE) == 0
    assert running(step)


@pytest.mark.parametrize("host", ["run", "another process"])
def test_killed_run_keeps_its_raft_lock_until_the_step_has_ended(start, tmp_path, host):
    with installed(RaftBackend(Params(timeout=PATIENCE, options={"DATA_DIR": str(tmp_path)}))) as backend:
        if host != "run":
            lock_info("job")  # starts the node
        run, step = start(backend)
        run.process.kill()
        assert next_line(run) == "SIGTERM"
        assert lock_info("job") is not None

        # A process that dies later loses its lock as usual. By then the node has also seen the end of `run`.
        with Child("held = lock('other', ttl=3000).acquire(); say('holds'); input()", backend) as other:
            other.hears("holds")
        wait_until(lambda: lock_info("other") is None, "the other lock to be freed", PATIENCE)
        with pytest.raises(LockTimeout):
            lock("job").acquire(timeout=0)

        os.kill(step, signal.SIGUSR1)
        with lock("job", timeout=PATIENCE):
            assert not running(step)
