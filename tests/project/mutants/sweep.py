"""A pytest plugin that tries each bug with the tests in which it has an effect. A forked process runs the tests."""

import json
import multiprocessing
import os
import time
from collections import Counter, defaultdict
from contextlib import closing, suppress
from pathlib import Path

import psutil
import pytest
from _pytest.runner import runtestprotocol

from tests.project.mutants.swapping import LOGS, PROBES, LogReader, Swapper
from tests.project.mutants.switch import cells
from tests.support.patience import PATIENCE

PLAN = json.loads(Path("plan.json").read_text())


class Worker:
    def __init__(self, tests):
        self.tests = tests
        self.pid = None
        self.module = None
        self.set_up_times = {}

    def pytest_runtest_call(self):
        self.pipe.send("set up")

    def prepare(self):
        """Runs in the new process."""

    def switch_to(self, bug):
        """Runs in that process before each test."""
        cells[0] = bug

    def affecting_bugs(self, test):
        """Returns the bugs that have an effect in the test, or None if it doesn't pass without a bug."""
        cells.obj[:] = bytes(cells.nbytes)
        if not self.passes(test, PATIENCE):
            return None
        return [bug for bug, seen in enumerate(cells) if seen]

    def forget_bug(self):
        self.close()  # what this bug has left in a cache could hide the next one

    def start(self):
        self.pipe, theirs = multiprocessing.Pipe()
        self.pid = os.fork()
        if self.pid == 0:
            self.pipe = theirs
            with suppress(BaseException):
                self.prepare()
                while True:
                    test, bug = self.pipe.recv()
                    item = self.tests[test]
                    item.session._setupstate.teardown_exact(item)
                    self.switch_to(bug)
                    self.pipe.send(all(each.passed for each in runtestprotocol(item, False, item.parent)))
            os._exit(1)

    def close(self):
        if self.pid is not None:
            for process in [psutil.Process(self.pid), *psutil.Process(self.pid).children(recursive=True)]:
                with suppress(psutil.NoSuchProcess):
                    process.kill()
            os.waitpid(self.pid, 0)
        self.pid = None

    def set_up_time(self, test):
        """Estimates the seconds for the fixtures of the test's module, which may start a cluster."""
        module = self.tests[test].path
        return 0 if module == self.module else self.set_up_times.get(module, 0)

    def note_set_up(self, test, seconds):
        module = self.tests[test].path
        if module != self.module:  # the shortest time, because another module's teardown counts too
            self.set_up_times[module] = min(seconds, self.set_up_times.get(module, seconds))
        self.module = module

    def passes(self, test, limit, bug=0):
        if self.pid is None:
            self.start()
        with suppress(EOFError, OSError):
            self.pipe.send((test, bug))
            for seconds in (limit + PATIENCE / 3, limit):  # for the set-up, and for the test
                self.started = time.monotonic()
                if not self.pipe.poll(seconds):
                    break
                if (answer := self.pipe.recv()) != "set up":
                    return answer
                if bug > 0:
                    self.note_set_up(test, time.monotonic() - self.started)
        self.close()
        return False

    def catches(self, test, limit, bug):
        """Whether the test fails with the bug, then passes without it in the same time, and then fails again."""
        if self.passes(test, limit, bug):
            return False
        if not (is_sound := self.passes(test, limit)):  # a bug may have damaged the process
            self.close()
            is_sound = self.passes(test, limit)
            self.close()
        return is_sound and not self.passes(test, limit, bug)


class ScriptWorker(Worker):
    """For Lua and SQL. The servers are children of its process, so `close` also kills one that a bug keeps busy."""

    def __init__(self, tests):
        super().__init__(tests)
        self.swapper = Swapper([Path(path) for path in PLAN["scripts"]])
        self.logs = LogReader()
        LOGS.mkdir()

    def prepare(self):
        self.swapper.watch_servers()

    def switch_to(self, bug):
        self.swapper.switch_to(bug)

    def affecting_bugs(self, test):
        passes = self.passes(test, PATIENCE, PROBES)
        bugs = self.logs.reached_bugs()
        if passes:
            return bugs
        if self.passes(test, PATIENCE):  # the probes have changed a query's plan, so any bug may affect it
            return list(self.swapper.bugs)
        return None

    def forget_bug(self):
        """The process stays, because new servers take seconds."""

    def close(self):
        super().close()
        self.swapper.restore_files()


def note(*entry):
    with Path(PLAN["journal"]).open("a") as file:
        file.write(json.dumps(entry) + "\n")


def read():
    """Returns each test's duration and the bugs that affect it, the tests that each bug has met, and the catches."""
    found = defaultdict(lambda: defaultdict(list))
    for kind, key, *values in map(json.loads, Path(PLAN["journal"]).read_text().splitlines()):
        found[kind][key] += values
    return found["test"], found["tried"], found["caught"]


def sweep(worker):
    tests, tried, caught = read()
    for bug, description in enumerate(PLAN["bugs"], 1):
        catches = Counter()
        for other, (test, *_) in caught.items():
            catches[test] += 1 + 20 / (1 + abs(other - bug))  # a neighbour's test is the likeliest
        affected = {test for test in tests if test in worker.tests and bug in tests[test][1]}
        untried = sorted(affected - {*tried[bug]})
        deadline = time.monotonic() + PLAN["seconds"]
        while untried and bug not in caught and time.monotonic() < deadline:
            costs = {test: tests[test][0] + worker.set_up_time(test) + 0.01 for test in untried}
            test = min(untried, key=lambda test: costs[test] / (1 + 9 * catches[test]))
            untried.remove(test)
            if worker.catches(test, 2 + 4 * tests[test][0], bug):
                caught[bug] = [test]
            note("caught" if bug in caught else "tried", bug, test)
        if bug not in caught:
            print(f"{description}  (affects {len(affected)} tests, {len(untried)} untried)", flush=True)
            worker.forget_bug()
    print(f"{len(PLAN['bugs'])} planted, {len(caught)} caught", flush=True)


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session):
    if session.testsfailed:
        pytest.exit("Some tests could not be collected.", pytest.ExitCode.USAGE_ERROR)
    if not session.items:
        pytest.exit("No test is selected. Check PYTEST_ARGS and MARKS.", pytest.ExitCode.USAGE_ERROR)
    kind = ScriptWorker if PLAN["scripts"] else Worker
    worker = kind({item.nodeid: item for item in session.items})
    session.config.pluginmanager.register(worker)
    known = read()[0]
    with closing(worker):
        for test in [test for test in worker.tests if test not in known]:
            if (bugs := worker.affecting_bugs(test)) is not None:
                note("test", test, time.monotonic() - worker.started, bugs)
            else:
                print(f"Left out of this run, because it doesn't pass without a bug: {test}", flush=True)
        sweep(worker)
    return True
