"""A reader who follows the manual's steps in a terminal and in the admin."""

import json
import os
import re
import shlex
import signal
import subprocess
import sys
import urllib.request
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

import pytest
from websockets.sync.client import connect
from websockets.typing import Origin

from example_project.demo import Visitor
from tests.admin.forms import Form
from tests.support.examples import ROOT
from tests.support.processes import wait_until
from tests.support.servers import Server

TIMEOUT: Final = 60.0  # seconds; `runserver` looks for changed files once a second
PASSWORD: Final = "a long password"
STEP: Final = re.compile(
    r"^`(?P<path>[\w./]+)`(?P<append>, at the end)?:\n\n```\w+\n(?P<text>.*?)^```|^```console\n(?P<commands>.*?)^```",
    re.DOTALL | re.MULTILINE,
)
FINISH: Final = "python manage.py finish"
# The test runs in an environment that has them already.
INSTALLATION: Final = ("mkdir ", "cd ", "python3 -m venv ", ". .venv/", "pip install ")


class RunServer(Server):
    """`manage.py runserver` of the tutorial's project, in a process of its own."""

    name = "tutorial"
    graceful = signal.SIGTERM

    def __init__(self, reader: Reader) -> None:
        super().__init__()
        self._reader = reader
        self.environment = reader.environment

    def _command(self) -> list[str]:
        return [sys.executable, str(self._reader.directory / "manage.py"), "runserver", str(self.port)]

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}/"

    def _answers(self) -> bool:
        return "<h1>" in self.page()

    def page(self) -> str:
        """What the first page shows; nothing while `runserver` restarts."""
        try:
            with urllib.request.urlopen(self.url, timeout=TIMEOUT) as answer:  # noqa: S310
                shown: str = answer.read().decode()
                return shown
        except OSError:
            return ""

    def shows(self, text: str) -> None:
        """Waits until the page has that text. Spaces and line breaks are alike."""
        wait_until(lambda: text in " ".join(self.page().split()), f"{self.url} to show {text!r}", TIMEOUT)


class Uvicorn(RunServer):
    """The page's own command line, on a free port."""

    def __init__(self, reader: Reader, command: str) -> None:
        super().__init__(reader)
        self._words = command.split()

    def _command(self) -> list[str]:
        return [sys.executable, "-m", *self._words, "--port", str(self.port), "--app-dir", str(self._reader.directory)]

    def _answers(self) -> bool:
        workers = int(self._words[self._words.index("--workers") + 1]) if "--workers" in self._words else 1
        log = self.log_tail(100)
        is_listening = "Uvicorn running on" in log  # a single worker binds its port only after its startup
        return is_listening and log.count("Application startup complete") == workers


class Terminal:
    """A command that runs beside the test, as it may wait for Enter."""

    def __init__(self, reader: Reader, command: str) -> None:
        self._screen = reader.directory / f"terminal-{len(reader.terminals)}.txt"
        with self._screen.open("w") as screen:
            self.process = subprocess.Popen(
                [sys.executable, *command.split()[1:]],
                cwd=reader.directory,
                env=reader.environment,
                stdin=subprocess.PIPE,
                stdout=screen,
                stderr=screen,
            )
        reader.terminals.append(self)

    def shows(self, text: str) -> None:
        wait_until(lambda: text in self._screen.read_text(), f"{self._screen} to show {text!r}", TIMEOUT)

    def press_enter(self) -> int:
        """Returns the command's exit status."""
        self.process.communicate(b"\n", timeout=TIMEOUT)
        return self.process.returncode

    def close(self) -> None:
        with self.process:
            self.process.kill()


class Reader:
    """Does what one section of the page says after the other."""

    def __init__(self, directory: Path, page: str) -> None:
        self.directory = directory
        self.environment = {name: value for name, value in os.environ.items() if name != "DJANGO_SETTINGS_MODULE"}
        self.environment |= {"PYTHONPATH": str(ROOT), "DJANGO_SUPERUSER_PASSWORD": PASSWORD}
        self.environment["HOME"] = str(directory)
        self.servers: list[RunServer] = []
        self.terminals: list[Terminal] = []
        self.open(page)

    def open(self, page: str) -> None:
        _, *sections = (ROOT / "docs/guide" / page).read_text().split("\n## ")
        self._sections = iter(sections)

    def follow_section(self) -> None:
        for step in STEP.finditer(next(self._sections)):
            if step["path"]:
                self.write(self.directory / step["path"], step["text"], append=bool(step["append"]))
            else:
                for command in re.findall(r"^\$ (.*)", step["commands"], re.MULTILINE):
                    self.run(command)

    def write(self, path: Path, text: str, *, append: bool) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("a" if append else "w") as file:
            file.write(text)

    def run(self, command: str) -> None:
        if command.startswith(INSTALLATION):
            return
        if "runserver" in command or command.startswith("uvicorn "):
            self.servers.append(RunServer(self) if "runserver" in command else Uvicorn(self, command))
            self.servers[-1].start()
            return
        if command == FINISH:
            Terminal(self, command)
            return
        program, *arguments = shlex.split(command)
        if "createsuperuser" in command:
            arguments.append("--noinput")
        command_line = [sys.executable, *(["-m", "django"] if program == "django-admin" else []), *arguments]
        subprocess.run(command_line, cwd=self.directory, env=self.environment, check=True, timeout=TIMEOUT)


@pytest.fixture
def reader(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Reader]:
    reader = Reader(tmp_path, getattr(request, "param", "tutorial.md"))
    yield reader
    for started in (*reader.terminals, *reader.servers):
        started.close()


def log_in_to_the_admin(server: RunServer) -> Visitor:
    staff = Visitor(f"{server.url}admin/login/")
    staff.load()
    staff.post("", username="admin", password=PASSWORD, next="/admin/")
    return staff


def save_in_the_admin(staff: Visitor, server: RunServer, path: str, entries: dict[str, str]) -> None:
    """Fills in the form of a page by its labels."""
    staff.address = f"{server.url}admin/{path}"
    form = Form(SimpleNamespace(content=staff.load().encode()))
    staff.post("", **form.edited(entries))


@contextmanager
def watching(server: RunServer) -> Iterator[Callable[[str], Any]]:
    """The websocket of the first page, with its rights: a function that returns the next value of a name."""
    rights = dict(re.findall(r'name="([^"]*)" data-right="([^"]*)"', server.page()))
    address = f"{server.url.replace('http', 'ws', 1)}dref/ws/"
    with connect(address, origin=Origin(server.url.rstrip("/"))) as socket:
        socket.send(json.dumps({"type": "watch", "names": [*rights], "rights": rights}))

        values: defaultdict[str, list[Any]] = defaultdict(list)

        def next_value(name: str) -> Any:
            while not values[name]:
                message = json.loads(socket.recv(timeout=TIMEOUT))
                assert message["type"] != "error", message
                if message["type"] == "snapshot":
                    values[message["name"]].append(json.loads(message["text"]))
            return values[name].pop(0)

        yield next_value
