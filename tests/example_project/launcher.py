"""Runs the demo as a visitor does: by its command, with a terminal to type in."""

import os
import re
import sqlite3
import subprocess
import sys
from contextlib import closing
from urllib.error import URLError

from example_project.demo import Visitor
from tests.support.patience import PATIENCE
from tests.support.processes import ROOT, wait_until


class Launcher:
    """The demo on raft, with its data and its output in `folder`."""

    def __init__(self, folder):
        self._folder = folder
        self._screen = folder / "screen"
        command = [sys.executable, "-m", "example_project.demo", "--port", "0"]
        with self._screen.open("w") as screen:
            pipes = {"stdin": subprocess.PIPE, "stdout": screen, "stderr": screen}
            environment = {**os.environ, "TMPDIR": str(folder)}
            self._process = subprocess.Popen(command, cwd=ROOT, env=environment, text=True, **pipes)

    def __enter__(self):
        try:
            self._wait_for("The admin is at")
        except BaseException:
            self.__exit__()
            raise
        self.ports = re.findall(r"http://127\.0\.0\.1:(\d+)/", self.shown())[:3]
        self._times_down = dict.fromkeys(self.ports, 0)
        return self

    def __exit__(self, *_):
        self._process.terminate()
        with self._process:
            assert self._process.wait(3 * PATIENCE) == 0, self.shown()

    def shown(self):
        return self._screen.read_text()

    def _wait_for(self, text, times=1):
        def is_shown():
            assert self._process.poll() is None, self.shown()
            return self.shown().count(text) >= times

        wait_until(is_shown, f"{text!r} to be shown", 3 * PATIENCE)

    def type(self, *lines):
        print(*lines, sep="\n", file=self._process.stdin, flush=True)

    def wait_until_down(self, *ports):
        for port in ports:
            self._times_down[port] += 1
            self._wait_for(f"Port {port} is down", self._times_down[port])

    def visitor(self, port):
        """Returns a visitor who has loaded the shop, as soon as that port serves it."""
        visitor = Visitor(f"http://127.0.0.1:{port}/")

        def loads():
            try:
                return bool(visitor.load())
            except URLError:
                return False

        wait_until(loads, f"the shop on port {port}", 3 * PATIENCE)
        return visitor

    def sql(self, query):
        (database,) = self._folder.glob("dref-demo-*/demo.sqlite3")
        with closing(sqlite3.connect(database, timeout=PATIENCE)) as connection:
            return connection.execute(query).fetchall()
