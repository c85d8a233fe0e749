"""The shared fixtures of the suite: sync and async clients, a listener, and unique names."""

import asyncio
import itertools
import secrets
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

import pytest

from dref_django.backends import Backend
from dref_django.core.commands import Command, Data, LeaseInfo, Read, Reply, Row, Scan, ScanLeases
from dref_django.core.names import GROUP_SEPARATOR

from .listener import Listener

SECOND: Final = 1_000_000
NOW: Final = time.time_ns() // 1000 + 86_400 * SECOND
"""The default time in tests. It is a day ahead, so that the server's garbage collection leaves their data alone."""

_numbers = itertools.count(1)


class Client:
    """Sends a test's commands to a backend, through `execute` or, given an `asyncio.Runner`, through `aexecute`."""

    def __init__(self, backend: Backend, runner: asyncio.Runner | None) -> None:
        self.backend = backend
        self._runner = runner

    def batch(self, commands: Sequence[Command], *, now: int | None = NOW) -> list[Reply]:
        if self._runner is None:
            return self.backend.execute(commands, now=now)
        return self._runner.run(self.backend.aexecute(commands, now=now))

    def __call__(self, command: Command, *, now: int | None = NOW) -> Reply:
        (reply,) = self.batch([command], now=now)
        return reply

    def owner(self, number: int) -> str:
        """Returns a lease owner's name. It starts with the backend's `node_id()`, so wake-ups reach this process."""
        return f"{self.backend.node_id()}/{number}"

    def data(self, name: str, *, now: int | None = NOW) -> Data | None:
        return self(Read(name), now=now).data

    def scan(self, prefix: str, *, limit: int = 100, values: bool = False, now: int | None = NOW) -> list[Row]:
        return [row for row in self._rows(Scan(prefix, "", limit, values), now) if isinstance(row, Row)]

    def scan_leases(self, prefix: str, *, limit: int = 100, now: int | None = NOW) -> list[LeaseInfo]:
        return [row for row in self._rows(ScanLeases(prefix, "", limit), now) if isinstance(row, LeaseInfo)]

    def _rows(self, command: Scan | ScanLeases, now: int | None) -> Iterator[Row | LeaseInfo]:
        """Runs a scan to its end, and yields the rows of every reply."""
        while True:
            reply = self(command, now=now)
            assert len(reply.page) <= command.limit
            yield from reply.page
            if not reply.cursor:
                return
            assert reply.cursor > command.after, "a cursor must advance"
            command = replace(command, after=reply.cursor)


@contextmanager
def listening(backend: Backend) -> Iterator[Listener]:
    """Yields a `Listener` that records the backend's notifications, once it has connected. Closes it afterwards."""
    listener = Listener(backend)
    try:
        listener.wait_until_up()
        yield listener
    finally:
        listener.close()


class Contract:
    """The base class of the backend conformance tests. It has all fixtures but `backend`, which you must provide."""

    @pytest.fixture
    def peer(self, backend: Backend) -> Backend:
        """Returns another backend object on the same data, as in another process. By default, `backend` itself."""
        return backend

    @pytest.fixture(params=["sync", "async"])
    def client(self, request: pytest.FixtureRequest, backend: Backend) -> Iterator[Client]:
        """Yields a `Client` for the backend. A test that uses it runs twice: through `execute` and `aexecute`."""
        if request.param == "sync":
            yield Client(backend, None)
        else:
            with asyncio.Runner() as runner:
                yield Client(backend, runner)

    @pytest.fixture
    def listener(self, backend: Backend) -> Iterator[Listener]:
        with listening(backend) as listener:
            yield listener

    @pytest.fixture
    def name(self) -> str:
        """Returns a unique name that no other test uses."""
        return f"conformance.{secrets.token_hex(4)}.{next(_numbers)}"

    @pytest.fixture
    def names(self, name: str) -> list[str]:
        """Returns three names of one group, so that every backend can change them in one batch."""
        return [f"{name}{GROUP_SEPARATOR}{letter}" for letter in "abc"]
