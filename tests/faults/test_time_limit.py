"""Every operation ends within TIMEOUT, whatever the network or the server does: with a result or a clear error."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from dref_django import Counter, DRef, OutcomeUnknown, Unavailable
from dref_django.backends import get_backend
from dref_django.core.commands import Write
from tests.faults.labs import Lab, RaftLab
from tests.support.callers import Caller
from tests.support.processes import wait_until

pytestmark = pytest.mark.heavy

TIMEOUT = 1.0
SLACK = 0.8
"""Seconds for a shared machine that stands still now and then; a second TIMEOUT on top of the first is found out."""
ENDINGS = (Unavailable, OutcomeUnknown)
LARGE = "x" * 200_000

TROUBLES: dict[str, Callable[[Lab], object]] = {
    "black hole": lambda lab: lab.proxy.blackhole(),
    "requests lost": lambda lab: lab.proxy.blackhole(replies=False),
    "replies lost": lambda lab: lab.proxy.blackhole(requests=False),
    "frozen server": lambda lab: lab.server.pause(),
    "refused": lambda lab: lab.proxy.refuse(),
    "trickle": lambda lab: lab.proxy.trickle(TIMEOUT / 4),
}


def recover(lab: Lab) -> None:
    lab.server.resume()
    lab.proxy.heal()
    lab.proxy.accept()


Timed = tuple[str, Any, float]


def timed(label: str, act: Callable[[], Any]) -> Timed:
    started = time.monotonic()
    try:
        result = act()
    except Exception as error:
        result = error
    return label, result, time.monotonic() - started


async def atimed(label: str, act: Callable[[], Awaitable[Any]]) -> Timed:
    started = time.monotonic()
    try:
        result = await act()
    except Exception as error:
        result = error
    return label, result, time.monotonic() - started


def in_threads(counter: Counter, text: DRef[str]) -> list[Timed]:
    acts: dict[str, Callable[[], Any]] = {
        "get": counter.get,
        "get of a large value": text.get,
        "increment": counter.increment,
        "increment again": counter.increment,
        "set": lambda: text.set(LARGE),
        "update": lambda: text.update(lambda old: f"{old}!"),
        "delete": DRef("no-such-ref", None, using=counter.using).delete,
        "peek": DRef("never-peeked", None, using=counter.using).peek,
        "changes": DRef("never-watched", None, using=counter.using).changes().__enter__,
    }
    with ThreadPoolExecutor(len(acts)) as pool:
        return list(pool.map(lambda item: timed(*item), acts.items()))


def on_a_loop(counter: Counter, text: DRef[str], used: bool, trouble: Callable[[], object]) -> list[Timed]:
    acts: dict[str, Callable[[], Awaitable[Any]]] = {
        "aget": counter.aget,
        "aget of a large value": text.aget,
        "aincrement": counter.aincrement,
        "aincrement again": counter.aincrement,
        "aset": lambda: text.aset(LARGE),
        "aupdate": lambda: text.aupdate(lambda old: f"{old}!"),
        "adelete": DRef("no-such-ref", None, using=counter.using).adelete,
        "apeek": DRef("never-peeked", None, using=counter.using).apeek,
        "changes": DRef("never-watched", None, using=counter.using).changes().__aenter__,
    }

    async def main() -> list[Timed]:
        if used:
            await asyncio.gather(counter.aget(), text.aget())
        trouble()
        return await asyncio.gather(*(atimed(label, act) for label, act in acts.items()))

    return asyncio.run(main())


@pytest.mark.parametrize("used", [True, False], ids=["used", "fresh"])
@pytest.mark.parametrize("way", ["sync", "async"])
@pytest.mark.parametrize("trouble", TROUBLES)
def test_operations_end_in_time_and_work_again_afterwards(lab: Lab, trouble: str, way: str, used: bool) -> None:
    with lab.here(proxied=False) as direct:
        Counter("counted", using=direct).set(0)
        DRef("text", "", using=direct).set(LARGE)
    with lab.here(timeout=TIMEOUT, options=lab.small_pool) as alias:
        counter, text = Counter("counted", using=alias), DRef("text", "", using=alias)
        if used:
            counter.get()
            text.get()
        with ThreadPoolExecutor(1) as beside:  # a thread of its own: it must not wait for a loop that we block
            pause = beside.submit(timed, "a pause", lambda: time.sleep(TIMEOUT))
            if way == "sync":
                TROUBLES[trouble](lab)
                endings = in_threads(counter, text)
            else:
                endings = on_a_loop(counter, text, used, lambda: TROUBLES[trouble](lab))

        _, _, limit = pause.result()  # longer than TIMEOUT if the machine stood still
        late = [(label, round(seconds, 2), result) for label, result, seconds in endings if seconds > limit + SLACK]
        assert not late, f"longer than {limit:.2f} s: {late}"
        strange = [
            (label, result)
            for label, result, _ in endings
            if isinstance(result, Exception) and not isinstance(result, ENDINGS)
        ]
        assert not strange, strange
        assert any(isinstance(result, ENDINGS) for _, result, _ in endings), "there was no trouble at all"

        recover(lab)
        outcomes = [result for label, result, _ in endings if "increment" in label]
        unknown = sum(isinstance(result, OutcomeUnknown) for result in outcomes)
        acked = sum(isinstance(result, int) for result in outcomes)
        with lab.here(proxied=False) as direct:
            assert acked <= Counter("counted", using=direct).get() <= acked + unknown
        _, result, seconds = timed("get", counter.get)
        assert isinstance(result, int), result
        assert seconds < TIMEOUT + SLACK


def test_request_larger_than_the_buffers_of_a_socket_ends_in_time(lab: Lab, call: Caller) -> None:
    """A frozen server reads nothing, so sending has to wait, too."""
    with lab.here(proxied=False, timeout=10) as alias:
        backend = get_backend(alias)
        call(backend, "execute", [Write("text", b"small", op=b"warm up.")])
        lab.finish_background_work(alias)
        lab.server.pause()
        write = Write("text", bytes(12 * 2**20), op=b"12345678")
        _, result, seconds = timed("write", lambda: call(backend, "execute", [write], timeout=TIMEOUT))
        recover(lab)
        assert isinstance(result, OutcomeUnknown), result
        assert seconds < 10 * TIMEOUT
        # The server may still apply the large write. The next test must not be the one that waits for it.
        backend.execute([Write("text", b"small", op=b"the end.")], timeout=30)
        if isinstance(lab, RaftLab):
            wait_until(lambda: lab.server.cluster.has_caught_up(3), "all nodes to have the write", 30)
