"""What do adding to a series, writing it and reading it cost, beside a hash in Redis and a table in PostgreSQL?"""

import random
import sys
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial

from benchmarks import harness

KEEP = {"10s": "1h", "1m": "1d", "1h": "90d"}
STEPS = {10: 360, 60: 1440, 3600: 2160}
"""The buckets of each step."""
NEVER = 3600
PROCESSES = 8
SECONDS = 0.2
ROUNDS = 5
UPSERT = """
INSERT INTO bench_buckets VALUES (10, %s, 1), (60, %s, 1), (3600, %s, 1)
ON CONFLICT (step, start) DO UPDATE SET total = bench_buckets.total + 1
"""


def main() -> None:
    servers = harness.set_up()
    import psycopg
    import redis

    from dref_django import Counter, Series
    from dref_django.series.catalog import sizes

    counter, series = Counter("hits", flush_interval=NEVER), Series("added", KEEP, flush_interval=NEVER)
    adds: dict[str, Callable[[], object]] = {
        "Counter(flush_interval=).increment": counter.increment,
        "Series.add()": series.add,
        "Series.add(Decimal)": partial(series.add, Decimal("19.90")),
    }
    harness.rates("adding", adds)

    dice = random.Random(1)
    values: dict[str, Callable[[], int | float | Decimal]] = {
        "integers": partial(dice.randrange, 1000),
        "prices": lambda: Decimal(dice.randrange(100_000)) / 100,
        "floats": dice.random,
    }
    for name, value in values.items():
        fill(name, "default", value)
    harness.table((f"a full series, {KEEP}", "bytes"), [(name, f"{sizes()[name]:,}") for name in values])

    client, connection = redis.Redis.from_url(servers.redis), psycopg.connect(servers.postgres, autocommit=True)
    client.hset("day", mapping={str(minute * 60): minute for minute in range(1440)})
    connection.execute("CREATE TABLE bench_buckets (step int, start bigint, total bigint, PRIMARY KEY (step, start))")
    connection.execute("INSERT INTO bench_buckets SELECT 1, n * 60, n FROM generate_series(1, 1440) n")
    select = "SELECT to_timestamp(start), total FROM bench_buckets WHERE step = 1 ORDER BY start"

    def from_hash() -> object:
        fields: dict[bytes, bytes] = client.hgetall("day")  # type: ignore[assignment]
        return sorted((datetime.fromtimestamp(int(start), UTC), int(total)) for start, total in fields.items())

    reads = {"redis": ("HGETALL", from_hash), "postgres": ("SELECT", lambda: connection.execute(select).fetchall())}
    for using, (peer, read) in reads.items():
        points = partial(fill("day", using, values["integers"]), "24h")
        harness.rates(f"{using}: reading 1,440 points with their times", {peer: read, "Series.points": points})
    compare_writes(servers)


def fill(name: str, using: str, value: Callable[[], int | float | Decimal]) -> Callable[[str], object]:
    """Gives each bucket values. Returns `points`."""
    from dref_django import Series

    series, now = Series(name, KEEP, using=using, flush_interval=NEVER), datetime.now(UTC)
    for step, count in STEPS.items():
        for number in range(count):
            for _ in range(3):
                series.add(value(), at=now - timedelta(seconds=number * step))
    series.flush()
    return series.points


def compare_writes(servers: harness.Servers) -> None:
    workers = [harness.start("benchmarks.features.series", servers.redis, servers.postgres) for _ in range(PROCESSES)]

    def rate(contender: str, processes: int) -> float:
        for worker in workers[:processes]:
            print(contender, file=worker.stdin)
        return sum(float(worker.stdout.readline()) for worker in workers[:processes] if worker.stdout is not None)

    for pair in (("3 HINCRBY", "redis: flush"), ("SQL upsert", "postgres: flush")):
        for processes in (1, PROCESSES):
            title = f"writing three steps, {processes} {'process' if processes == 1 else 'processes'}"
            harness.compare(title, {name: partial(rate, name, processes) for name in pair}, rounds=ROUNDS)
    for worker in workers:
        worker.communicate(timeout=60)


def work(servers: harness.Servers) -> None:
    """One of the processes: runs what it is told for a while, and says how many a second it made."""
    harness.configure(servers)
    import psycopg
    import redis

    from dref_django import Series

    client, connection = redis.Redis.from_url(servers.redis), psycopg.connect(servers.postgres, autocommit=True)

    def in_hashes() -> None:
        pipeline = client.pipeline()
        for step in STEPS:
            pipeline.hincrby(f"bench:{step}", str(int(time.time()) // step), 1)
        pipeline.execute()

    def flush(series: Series) -> None:
        series.add()
        series.flush()

    writes: dict[str, Callable[[], object]] = {
        "3 HINCRBY": in_hashes,
        "SQL upsert": lambda: connection.execute(UPSERT, [int(time.time()) // step for step in STEPS]),
        "redis: flush": partial(flush, Series("hot", KEEP, using="redis", flush_interval=NEVER)),
        "postgres: flush": partial(flush, Series("hot", KEEP, using="postgres", flush_interval=NEVER)),
    }
    for line in sys.stdin:
        write, count, started = writes[line.strip()], 0, time.perf_counter()
        while (elapsed := time.perf_counter() - started) < SECONDS:
            write()
            count += 1
        print(count / elapsed, flush=True)


if __name__ == "__main__":
    work(harness.Servers(sys.argv[1], sys.argv[2]))
