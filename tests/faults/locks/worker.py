"""A process that takes and holds locks as it is told: JSON lines in, JSON lines out, monotonic times in each.

Every lock that it is told of has a key and, while it is waited for, a thread of its own.
"""

import json
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

# The wall clock of this host may step.
_step = [0.0]
_time, _time_ns = time.time, time.time_ns
time.time = lambda: _time() + _step[0]
time.time_ns = lambda: _time_ns() + int(_step[0] * 1e9)

import django  # noqa: E402

django.setup()

from django.conf import settings  # noqa: E402
from django.core.signals import setting_changed  # noqa: E402
from django.db import connections  # noqa: E402

from dref_django import DRefError, LockLost, backends, lock  # noqa: E402
from dref_django.core.clock import clock  # noqa: E402
from dref_django.locks import handle  # noqa: E402
from dref_django.locks.handle import LockHandle  # noqa: E402
from dref_django.locks.leases import lease  # noqa: E402
from dref_django.locks.leases.lease import MARGIN, RECHECK  # noqa: E402
from dref_django.locks.leases.renewal import RENEWALS, renewer_of  # noqa: E402
from tests.settings import postgres_alias  # noqa: E402

_mutex = threading.Lock()
_helds: dict[str, LockHandle] = {}
_running: set[str] = set()


def say(event: str, key: str, **more: Any) -> None:
    line = json.dumps({"event": event, "key": key, "at": clock(), **more})
    with _mutex:
        print(line, flush=True)


def acquire(key: str, name: str, ttl: float, timeout: float, at_most: float | None = None) -> None:
    try:
        held = lock(name, ttl=ttl, timeout=timeout, at_most=at_most).acquire()
    except DRefError as error:
        say("failed", key, error=type(error).__name__)
        return
    _helds[key] = held
    held.when_lost(lambda: say("lost", key, trusted_until=held.deadline()))
    say("acquired", key, token=held.token, trusted_until=held.deadline())


def release(key: str) -> None:
    held = _helds[key]
    try:
        lock(held.name).release(held)
    except DRefError as error:
        say("failed", key, error=type(error).__name__)
    else:
        say("released", key)


def check(key: str) -> None:
    """What a guarded statement would do first; and when the last renewal was sent."""
    held = _helds[key]
    try:
        held.check()
    except LockLost:
        say("checked", key, held=False)
    else:
        say("checked", key, held=True, renewed=held.deadline() - held.ttl * (1 - MARGIN))


def rounds(key: str, name: str, count: int, ttl: float) -> None:
    """Enters and leaves; says the token and the times between which it was inside."""
    guard = lock(name, ttl=ttl, timeout=60)
    _running.add(key)
    for _ in range(count):
        if key not in _running:
            break
        held = guard.acquire()
        entered = clock()
        try:
            held.check()
        except LockLost:  # frozen before it could begin
            continue
        left = clock()
        still = held.remaining() > 0
        try:
            guard.release(held)
        except LockLost:
            still = False
        say("round", key, token=held.token, entered=entered, left=left, held=still)
    say("done", key)


def end(key: str) -> None:
    """Ends `rounds` before their count."""
    _running.discard(key)


def step(key: str, seconds: float) -> None:
    """The wall clock of this host steps."""
    _step[0] += seconds
    say("stepped", key)


def renewals(key: str, per_lease: float) -> None:
    handle.RENEWALS = per_lease


def rechecks(key: str, seconds: float) -> None:
    lease.RECHECK = seconds


def settle(key: str, setting: dict[str, Any]) -> None:
    """From now on locks live there; what was held before is lost. A URL stands for an alias of that database."""
    alias = setting.get("OPTIONS", {}).get("DATABASE_ALIAS", "")
    if "://" in alias:
        connections.settings[alias] = {**connections.settings["pg"], **postgres_alias(alias)}
    _step[0] = 0
    _running.clear()
    renewals(key, RENEWALS)
    rechecks(key, RECHECK)
    settings.DREF_BACKEND = setting
    setting_changed.send(sender=None, setting="DREF_BACKEND", value=setting, enter=True)
    _helds.clear()
    say("settled", key)


def race(key: str, name: str, count: int) -> None:
    """Enters and leaves as fast as it can, its lease renewed all the time."""
    renewer = renewer_of(backends.get_backend())
    guard = lock(name, timeout=60)
    for _ in range(count):
        held = guard.acquire()
        renewer.renew_now(held.lease, held.owner)
        guard.release(held)
    say("done", key)


COMMANDS: dict[str, Callable[..., None]] = {
    "acquire": acquire,
    "release": release,
    "check": check,
    "rounds": rounds,
    "renewals": renewals,
    "rechecks": rechecks,
    "end": end,
    "race": race,
    "settle": settle,
    "step": step,
}


def main() -> None:
    for line in sys.stdin:
        command = json.loads(line)
        function = COMMANDS[command.pop("do")]
        if function in (check, settle, renewals, rechecks):  # nothing between this process's resumption and the answer
            function(**command)
        else:
            threading.Thread(target=function, kwargs=command, daemon=True).start()


if __name__ == "__main__":
    main()
