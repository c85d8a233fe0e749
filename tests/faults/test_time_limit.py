"""Every operation ends by its TIMEOUT, whatever the network or the server does: with a result or a clear error.

Each fault lasts until the operations have ended. `python -m benchmarks deadlines` shows how punctual they are.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from types import SimpleNamespace
from typing import Any

import pytest
from psycopg.waiting import Wait

from dref_django import Counter, DRef, OutcomeUnknown, Unavailable
from dref_django.backends import Params, get_backend
from dref_django.backends.memory import MemoryBackend
from dref_django.backends.postgres.deadlines import Connection, Late
from dref_django.backends.retry import NotSent, ReplyLost
from dref_django.core.commands import Command, Read, Reply, Write
from dref_django.testing import ManualClock
from tests.faults.labs import Lab, PostgresLab, RaftLab
from tests.faults.time_limits import in_time, time_limit
from tests.support.callers import Caller
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

pytestmark = pytest.mark.trial

TIMEOUT = 0.3
ENDINGS = (Unavailable, OutcomeUnknown)
LARGE = "x" * 200_000

TROUBLES: dict[str, Callable[[Lab], object]] = {
    "black hole": lambda lab: lab.proxy.blackhole(),
    "requests lost": lambda lab: lab.proxy.blackhole(replies=False),
    "replies lost": lambda lab: lab.proxy.blackhole(requests=False),
    "frozen server": lambda lab: lab.server.pause(),
    "refused": lambda lab: lab.proxy.refuse(),
    "trickle": lambda lab: lab.proxy.trickle(0.02),
}


def recover(lab: Lab) -> None:
    lab.server.resume()
    lab.proxy.heal()
    lab.proxy.accept()


def in_threads(counter: Counter, text: DRef[str]) -> dict[str, Any]:
    acts: dict[str, Callable[[], Any]] = {
        "get": counter.get,
        "get of a large value": text.get,
        "increment": counter.increment,
        "increment again": counter.increment,
        "set": lambda: text.set(LARGE),
        "update": lambda: text.update(lambda old: f"{old}!"),
        "delete": DRef("no-such-ref", None, using=counter.using).delete,
        "peek": DRef("never-peeked", None, using=counter.using).peek,
        "changes": DRef("never-watched", None, using=counter.using).changes(timeout=FOR_EVER).__enter__,
    }
    with time_limit(TIMEOUT, counter.using), ThreadPoolExecutor(len(acts)) as pool:
        return dict(zip(acts, pool.map(in_time, acts.values()), strict=True))


def on_a_loop(counter: Counter, text: DRef[str], used: bool, trouble: Callable[[], object]) -> dict[str, Any]:
    acts: dict[str, Callable[[], Awaitable[Any]]] = {
        "aget": counter.aget,
        "aget of a large value": text.aget,
        "aincrement": counter.aincrement,
        "aincrement again": counter.aincrement,
        "aset": lambda: text.aset(LARGE),
        "aupdate": lambda: text.aupdate(lambda old: f"{old}!"),
        "adelete": DRef("no-such-ref", None, using=counter.using).adelete,
        "apeek": DRef("never-peeked", None, using=counter.using).apeek,
        "changes": DRef("never-watched", None, using=counter.using).changes(timeout=FOR_EVER).__aenter__,
    }

    async def main() -> dict[str, Any]:
        if used:
            await asyncio.gather(counter.aget(), text.aget())
        trouble()
        with time_limit(TIMEOUT, counter.using):
            endings = asyncio.gather(*(act() for act in acts.values()), return_exceptions=True)
            return dict(zip(acts, await asyncio.wait_for(endings, PATIENCE), strict=True))

    return asyncio.run(main())


@pytest.mark.parametrize("used", [True, False], ids=["used", "fresh"])
@pytest.mark.parametrize("way", ["sync", "async"])
@pytest.mark.parametrize("trouble", TROUBLES)
def test_operations_end_in_time_and_work_again_afterwards(lab: Lab, trouble: str, way: str, used: bool) -> None:
    with lab.here(proxied=False) as direct:
        Counter("counted", using=direct).set(0)
        DRef("text", "", using=direct).set(LARGE)
    with lab.here(timeout=FOR_EVER, options=lab.small_pool) as alias:
        counter, text = Counter("counted", using=alias), DRef("text", "", using=alias)
        if used:
            counter.get()
            text.get()
        if way == "sync":
            TROUBLES[trouble](lab)
            endings = in_threads(counter, text)
        else:
            endings = on_a_loop(counter, text, used, lambda: TROUBLES[trouble](lab))

        strange = [
            (label, result)
            for label, result in endings.items()
            if isinstance(result, Exception) and not isinstance(result, ENDINGS)
        ]
        assert not strange, strange
        assert any(isinstance(result, ENDINGS) for result in endings.values()), "there was no trouble at all"

        recover(lab)
        outcomes = [result for label, result in endings.items() if "increment" in label]
        unknown = sum(isinstance(result, OutcomeUnknown) for result in outcomes)
        acked = sum(isinstance(result, int) for result in outcomes)
        with lab.here(proxied=False) as direct:
            assert acked <= Counter("counted", using=direct).get() <= acked + unknown
        result = in_time(counter.get)
        assert isinstance(result, int), result


def test_request_larger_than_the_buffers_of_a_socket_ends_in_time(lab: Lab, call: Caller) -> None:
    """A frozen server reads nothing, so sending has to wait, too."""
    with lab.here(proxied=False, heartbeat=FOR_EVER) as alias:
        backend = get_backend(alias)
        call(backend, "execute", [Write("text", b"small", op=b"warm up.")])
        lab.finish_background_work(alias)
        lab.server.pause()
        write = Write("text", bytes(12 * 2**20), op=b"12345678")
        result = in_time(lambda: call(backend, "execute", [write], timeout=2.0))
        recover(lab)
        assert isinstance(result, OutcomeUnknown), result
        # The server may still apply the large write. The next test must not be the one that waits for it.
        backend.execute([Write("text", b"small", op=b"the end.")])
        if isinstance(lab, RaftLab):
            wait_until(lambda: lab.server.cluster.has_caught_up(3), "all nodes to have the write", PATIENCE)


@pytest.mark.parametrize("failure", [NotSent, ReplyLost])
@pytest.mark.parametrize("command", [Read("text"), Write("text", b"x", op=b"12345678")], ids=["read", "write"])
def test_all_attempts_share_one_time_limit(
    command: Command, failure: type[Exception], call: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = ManualClock()
    for module in ("base", "retry"):
        monkeypatch.setattr(
            f"dref_django.backends.{module}.time", SimpleNamespace(monotonic=clock.monotonic, sleep=clock.advance)
        )

    class Failing(MemoryBackend):
        def send(self, commands: Sequence[Command], now: int | None, timeout: float) -> list[Reply]:
            clock.advance(min(timeout, 40))
            raise failure

    with pytest.raises(ENDINGS):
        call(Failing(Params(timeout=100)), "execute", [command])
    assert clock.monotonic() == pytest.approx(100, abs=0.5)


def test_postgres_connection_that_is_always_ready_is_late_all_the_same(postgres_lab: PostgresLab) -> None:
    """As on a slow line that never pauses, which a trickle is only while the machine is idle."""
    with closing(Connection.connect(postgres_lab.url)) as connection:
        connection.deadline = 0
        with pytest.raises(Late):
            connection.wait(Wait.W for _ in range(100))
