"""A person at the example project's chat for the terminal."""

import subprocess
import tempfile
from pathlib import Path

from tests.support.patience import PATIENCE
from tests.support.processes import ROOT, wait_until


class ChatTerminal:
    def __init__(self, name, command, env):
        self._folder = tempfile.TemporaryDirectory()
        self._screen = Path(self._folder.name, "screen")
        with self._screen.open("w") as screen:
            pipes = {"stdin": subprocess.PIPE, "stdout": screen, "stderr": screen}
            self._process = subprocess.Popen(command, cwd=ROOT, env=env, text=True, **pipes)
        self.type(name)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        """Presses Ctrl-D."""
        with self._folder:
            try:
                self._process.communicate(timeout=PATIENCE)
            finally:
                self._process.kill()
            assert self._process.returncode == 0, self.shown()

    def type(self, line):
        self._process.stdin.write(f"{line}\n")
        self._process.stdin.flush()

    def shown(self):
        return self._screen.read_text()

    def wait_for(self, text):
        wait_until(lambda: text in self.shown() or self._process.poll() is not None, f"{text!r} to be shown", PATIENCE)
        assert text in self.shown()
