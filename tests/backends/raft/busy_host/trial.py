"""Starts and ends the processes, and checks after each step what the manual promises."""

import random
from collections import Counter
from contextlib import ExitStack
from itertools import count

from dref_django.backends import Params
from dref_django.backends.raft.backend import RaftBackend
from tests.backends.raft.pidfds import HAS_PIDFDS
from tests.support.children import ROOT, Child
from tests.support.patience import PATIENCE

KINDS = ("worker", "worker", "job", "job", "shell")
"""The processes that run at any time. Jobs and shells are idle; shells and commands run through `manage.py`."""
STEPS = ("exit", "kill", "kill", "fork", "command")
WRITERS = 2
"""The threads of a worker that count. Each may have a write in progress when it is killed."""
SCRIPT = "from tests.backends.raft.busy_host.process import main; main({name!r}, {kind!r})"
MANAGE = """import sys
from django.core.management import execute_from_command_line
sys.argv = ["manage.py", "shell", "--no-imports", "--command", {script!r}]
execute_from_command_line()"""


def ask(process, order):
    process.tell(order)
    return process.hears("answer", 3 * PATIENCE)


class BusyHost:
    def __init__(self, folder, seed, trees, stack):
        self.seen = Counter()
        self._folder = folder
        self._chance = random.Random(seed)
        self._trees = trees
        self._stack = stack
        self._backend = RaftBackend(Params(timeout=PATIENCE, options={"DATA_DIR": str(folder / "data")}))
        self._numbers = count()
        self._running = {}  # by the name of its lock, which begins with its kind
        self._host = None
        self._doubtful = 0  # writes that may have been applied without an acknowledgement
        # Beside an earlier release only safety counts: its children may hang, and dead holders may keep their locks.
        is_mixed = len(trees) > 1
        self._steps = [step for step in STEPS if not (is_mixed and step == "fork")]
        self._frees_at_once = not is_mixed and HAS_PIDFDS
        for kind in KINDS:
            self._start(kind)
        self._check_living()

    def step(self):
        step = self._chance.choice(self._steps)
        name = self._chance.choice(list(self._running))
        if self._chance.random() < 0.5:
            name = self._host
        self.seen[step] += 1
        if step == "fork":
            codes = ask(self._running[name], "fork")
            assert set(codes) == {0}, f"children of {name} hang or fail: {codes}"
        elif step == "command":
            self._end(self._start("command"), "exit")
        else:
            self.seen["takeover"] += name == self._host
            self._end(name, step)
            self._start(name.partition("-")[0])
        self._check_living()

    def finish(self):
        for name in list(self._running):
            self._exit(self._running.pop(name))
        reader = self._running[self._start("job")]
        (total,) = ask(reader, "total")
        self._exit(reader)
        self._check_failures()
        counts = [int(line) for line in (self._folder / "counts").read_text().split()]
        self.seen["writes"] = len(counts)
        assert len(set(counts)) == len(counts), "two increments have returned the same number"
        assert max(counts) <= total, "an acknowledged write is lost"
        assert len(counts) <= total <= len(counts) + self._doubtful, f"{len(counts)} increments have made {total}"

    def _start(self, kind):
        name = f"{kind}-{next(self._numbers)}"
        program = SCRIPT.format(name=name, kind=kind)
        if kind in ("shell", "command"):
            program = MANAGE.format(script=program)
        environment = {"DREF_TEST_FOLDER": str(self._folder)}
        child = Child(program, self._backend, environment, self._chance.choice(self._trees))
        self._running[name] = self._stack.enter_context(child)
        return name

    def _exit(self, process):
        process.tell("exit")
        assert process.ends() == 0

    def _end(self, name, how):
        process = self._running.pop(name)
        if how == "exit":
            self._exit(process)
        else:
            process.kill()
            process.ends()
            self._doubtful += WRITERS * name.startswith("worker")
        if how == "exit" or self._frees_at_once:
            worker = next(each for other, each in self._running.items() if other.startswith("worker"))
            assert ask(worker, f"take {name}") == [True], f"{name} has ended by {how}, and its lock is still taken"

    def _check_living(self):
        """Also waits until all processes are connected: the death of one that is not goes unnoticed."""
        for name, process in self._running.items():
            is_held, hosts = ask(process, "check")
            assert is_held, f"{name} is alive, and has lost its lock"
            if hosts:
                self._host = name
        self._check_failures()

    def _check_failures(self):
        failures = self._folder / "failures"
        assert not failures.exists(), failures.read_text()


def run(folder, seed, steps, trees=(ROOT,)):
    """Returns how often each thing has happened, or raises AssertionError. Each process runs one of `trees`."""
    with ExitStack() as stack:
        host = BusyHost(folder, seed, trees, stack)
        for _ in range(steps):
            host.step()
        host.finish()
    return host.seen
