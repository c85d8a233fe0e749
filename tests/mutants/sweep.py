"""A pytest plugin that tries each bug with the tests in which it has an effect. A forked process runs the tests."""

import json
import multiprocessing
import os
import time
import zlib
from collections import Counter, defaultdict
from contextlib import closing, suppress
from pathlib import Path

import psutil
import pytest
from _pytest.runner import runtestprotocol

from tests.mutants.switch import cells
from tests.support.patience import PATIENCE

PLAN = json.loads(Path("plan.json").read_text())


class Worker:
    def __init__(self, tests):
        self.tests = tests
        self.pid = None

    def pytest_runtest_call(self):
        self.pipe.send("set up")

    def start(self):
        self.pipe, theirs = multiprocessing.Pipe()
        self.pid = os.fork()
        if self.pid == 0:
            self.pipe = theirs
            with suppress(BaseException):
                while item := self.tests[self.pipe.recv()]:
                    item.session._setupstate.teardown_exact(item)
                    self.pipe.send(all(each.passed for each in runtestprotocol(item, False, item.parent)))
            os._exit(1)

    def close(self):
        if self.pid is not None:
            for process in [psutil.Process(self.pid), *psutil.Process(self.pid).children(recursive=True)]:
                with suppress(psutil.NoSuchProcess):
                    process.kill()
            os.waitpid(self.pid, 0)
        self.pid = None

    def passes(self, test, limit, bug=0):
        if self.pid is None:
            self.start()
        cells[0] = bug
        with suppress(EOFError, OSError):
            self.pipe.send(test)
            for seconds in (limit + PATIENCE / 3, limit):  # for the set-up, and for the test
                self.started = time.monotonic()
                if not self.pipe.poll(seconds):
                    break
                if (answer := self.pipe.recv()) != "set up":
                    return answer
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


def note(journal, *entry):
    with Path(journal).open("a") as file:
        file.write(json.dumps(entry) + "\n")


def read(journal):
    """Returns each test's duration and the bugs that affect it, the tests that each bug has met, and the catches."""
    found = defaultdict(lambda: defaultdict(list))
    for kind, key, *values in map(json.loads, Path(journal).read_text().splitlines()):
        found[kind][key] += values
    return found["test"], found["tried"], found["caught"]


def sweep(worker, path, journal, first, bugs):
    tests, tried, caught = read(journal)
    for index, description in enumerate(bugs):
        catches = Counter(each[0] for each in caught.values())
        affected = {test for test in worker.tests if index in tests[test][1]}
        untried = sorted(affected - {*tried[index]}, key=lambda test: (tests[test][0] + 0.01) / (1 + 9 * catches[test]))
        deadline = time.monotonic() + PLAN["seconds"]
        while untried and index not in caught and time.monotonic() < deadline:
            test = untried.pop(0)
            if worker.catches(test, 2 + 4 * tests[test][0], first + index):
                caught[index] = [test]
            note(journal, "caught" if index in caught else "tried", index, test)
        if index not in caught:
            print(f"{path}:{description}  ({len(untried)} of {len(affected)} tests not tried yet)", flush=True)
            worker.close()  # what this bug has left in a cache could hide the next one
    print(f"{path}: {len(bugs)} planted, {len(caught)} caught", flush=True)


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session):
    assert not session.testsfailed, "Some tests could not be collected."
    worker = Worker({f"{item.nodeid} {zlib.crc32(item.path.read_bytes())}": item for item in session.items})
    session.config.pluginmanager.register(worker)
    known = set(worker.tests).intersection(*(read(journal)[0] for _, journal, _, _ in PLAN["files"]))
    with closing(worker):
        for test in [test for test in worker.tests if test not in known]:
            cells.obj[:] = bytes(cells.nbytes)
            if not (passed := worker.passes(test, PATIENCE)):
                print(f"Left out, because it doesn't pass without a bug: {test}", flush=True)
            seconds = time.monotonic() - worker.started
            for _, journal, first, bugs in PLAN["files"]:
                note(journal, "test", test, seconds, [at for at in range(len(bugs)) if passed and cells[first + at]])
        for each in PLAN["files"]:
            sweep(worker, *each)
    return True
