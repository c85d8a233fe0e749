"""The processes of one machine share a store, whichever of them hosts it and however they end."""

import subprocess
import sys
from ast import literal_eval
from contextlib import ExitStack

import pytest

from tests.backends.raft.pidfds import HAS_PIDFDS
from tests.support.patience import PATIENCE
from tests.support.processes import ROOT

pytestmark = [pytest.mark.trial, pytest.mark.windows]

notices_deaths = pytest.mark.skipif(
    sys.platform != "win32" and not HAS_PIDFDS, reason="there, locks last until their leases expire"
)


class Shell(subprocess.Popen):
    def __init__(self, base):
        command = [sys.executable, "-m", "tests.backends.raft.portable.shell", str(base)]
        super().__init__(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def __call__(self, expression):
        print(expression, file=self.stdin, flush=True)
        return literal_eval(self.stdout.readline())

    def exit(self):
        self.stdin.close()
        assert self.wait(PATIENCE) == 0


@pytest.fixture
def start(tmp_path):
    """Starts processes. The first one to use the backend hosts the node."""
    with ExitStack() as stack:

        def start():
            shell = stack.enter_context(Shell(tmp_path / "Zoë's 100% #1 shop"))
            stack.callback(shell.kill)
            return shell

        yield start


@pytest.mark.parametrize("end", [Shell.exit, Shell.kill])
def test_no_write_is_lost_or_repeated_when_the_host_ends(start, end):
    host, *others = start(), start(), start()
    assert host("visits.increment(), hosts()") == (1, True)
    for other in others:
        other("counts.append(visits.increment()), counting.start()")
    end(host)
    counts = [1]
    for other in others:
        other("counts.append(visits.increment()), enough.set(), counting.join()")
        counts += other("counts")
    assert sorted(counts) == list(range(1, others[0]("visits.get()") + 1))
    assert sorted(other("hosts()") for other in others) == [False, True]


@notices_deaths
def test_locks_of_killed_processes_are_free_and_others_stay(start):
    host, client, survivor = start(), start(), start()
    assert host("take('of the host')")
    assert client("take('of the client')")
    assert survivor("take('of the survivor')")
    assert not survivor("take('of the host', 0) or take('of the client', 0)")
    client.kill()
    assert host("take('of the client')")
    host.kill()
    assert survivor("take('of the host') and take('of the client')")
    survivor("[held.pop().__exit__(None, None, None) for _ in range(2)]")
    last = start()
    assert not last("take('of the survivor', 0)")
    survivor.kill()
    assert last("take('of the survivor')")


def test_claim_takes_the_node_from_its_host(start):
    host, claimant = start(), start()
    assert host("visits.increment(), hosts()") == (1, True)
    claimant("take_over()")
    count = 1
    while not claimant("hosts()"):
        count += 1
        assert host("visits.increment()") == count
    assert claimant("visits.get()") == count
