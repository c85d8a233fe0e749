"""How late do schedules start, and how long do they stand still when the host that starts them is killed?

Of two hosts the first one is killed. Each job, due every second, adds to a list in Redis.
"""

import gc
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from datetime import timedelta
from typing import Any, Final

import redis

from benchmarks import harness

URL: Final = "BENCHMARK_REDIS"
INTERVAL: Final = 5
"""Seconds of `beat_max_loop_interval`. Redbeat's lock lasts five times as long: by default 25 minutes."""
PATIENCE: Final = 60.0
MANY: Final = 1000
MEASURED: Final = 300.0
"""Seconds in which the starts of many schedules are looked at."""


def main() -> None:
    servers = harness.set_up()
    client: Any = redis.Redis.from_url(servers.redis)
    program = [sys.executable, "-m"]
    beat = [
        *program,
        "celery",
        "-A",
        "benchmarks.features.schedules",
        "beat",
        "-S",
        "redbeat.RedBeatScheduler",
        "-s",
        "-",
    ]
    rows = [
        ("dref_django", *gap([*program, "benchmarks.features.schedules"], "ticks", client, servers.redis)),
        (f"celery beat, redbeat (loop of {INTERVAL} s)", *gap(beat, "celery", client, servers.redis)),
    ]
    harness.table(("one of two hosts is killed, jobs due each second", "longest pause, s", "jobs a second"), rows)
    harness.table((f"{MANY} schedules, none of them due", "CPU of the process"), [idle()])
    columns = ("started", "late by, ms (median)", "ms (99 %)", "ms (most)", "CPU of the process")
    harness.table((f"{MANY} schedules, every 30 to {MANY + 29} s, one host", *columns), [starts()])


def gap(command: list[str], queue: str, client: Any, url: str) -> tuple[str, str]:
    """The longest time without a job after the kill of the host that started first, and the jobs a second before."""
    environment = {**os.environ, URL: url}
    hosts = []
    try:
        for _ in range(2):
            hosts.append(
                subprocess.Popen(
                    command, cwd=harness.ROOT, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
                )
            )
            wait_for_more(client, queue, 3)
        before, began = client.llen(queue), time.monotonic()
        time.sleep(5)
        rate = (client.llen(queue) - before) / (time.monotonic() - began)
        hosts[0].kill()
        pauses = [wait_for_more(client, queue, 1) for _ in range(5)]
    finally:
        for host in hosts:
            host.kill()
            host.wait()
    return f"{max(pauses):.1f}", f"{rate:.1f}"


def starts() -> tuple[str, ...]:
    """How late many schedules start. At some moments dozens of them are due."""
    from dref_django import current_run, schedule

    late: list[float] = []

    def start() -> None:
        run = current_run()
        assert run is not None
        late.append(time.time() - run.planned.timestamp())

    for number in range(MANY):
        schedule(every=30 + number, using="redis", name=f"each {30 + number} s")(start)
    share = run_scheduler(late.clear)
    late.sort()
    shown = [f"{late[int((len(late) - 1) * part)] * 1000:.0f}" for part in (0.5, 0.99, 1)]
    return "redis", str(len(late)), *shown, f"{share:.2%}"


def idle() -> tuple[str, ...]:
    """What a scheduler costs while none of many schedules is due."""
    from dref_django import schedule
    from dref_django.schedules.declared import DECLARED

    for number in range(MANY):
        schedule(every=timedelta(days=365), using="redis", name=f"yearly {number}")(print)
    share = run_scheduler(lambda: None)
    DECLARED.clear()
    return "redis", f"{share:.2%}"


def run_scheduler(on_warm: Callable[[], None]) -> float:
    """The share of a core that the process uses, from when the scheduler has warmed up."""
    from dref_django.schedules.scheduler import Scheduler

    gc.collect()
    gc.freeze()  # as `manage.py dref schedule` does
    scheduler = Scheduler("redis")
    thread = threading.Thread(target=scheduler.run)
    thread.start()
    time.sleep(10)
    on_warm()
    busy = time.process_time()
    time.sleep(MEASURED)
    busy = time.process_time() - busy
    scheduler.stop()
    thread.join()
    return busy / MEASURED


def wait_for_more(client: Any, queue: str, count: int) -> float:
    began, enough = time.monotonic(), client.llen(queue) + count
    while client.llen(queue) < enough and time.monotonic() < began + PATIENCE:
        time.sleep(0.01)
    return time.monotonic() - began


def host() -> None:
    """A host that runs our scheduler."""
    harness.configure(harness.Servers(os.environ[URL], "postgresql://nowhere"))
    from dref_django import schedule
    from dref_django.schedules.scheduler import Scheduler

    client: Any = redis.Redis.from_url(os.environ[URL])
    schedule(every=1, using="redis", name="tick")(lambda: client.rpush("ticks", 1))
    Scheduler("redis").run()


if URL in os.environ and __name__ != "__main__":  # as celery imports it
    from celery import Celery

    app = Celery("beat", broker=os.environ[URL])
    app.conf.beat_max_loop_interval = INTERVAL
    app.conf.beat_schedule = {"tick": {"task": "tick", "schedule": timedelta(seconds=1)}}

if __name__ == "__main__":
    host()
