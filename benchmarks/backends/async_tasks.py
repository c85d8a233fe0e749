"""What do async calls cost with 1 to 500 tasks, beside redis.asyncio and psycopg's async pool?

Each task has a name of its own, except in the rows of one shared counter. The peers have as many connections as our
defaults allow. They notify nobody, and the advisory lock keeps its connection while it is held.
"""

import asyncio
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import Any, Final

from benchmarks import harness

TASKS: Final = (1, 5, 50, 500)
CALLS: Final = 200
"""In one turn, of all tasks together. With more tasks than that, each makes one."""
SHARED: Final = "increment, one shared counter"
UPSERT: Final = (
    "INSERT INTO bench_counter AS c VALUES (%s, 1) ON CONFLICT (name) DO UPDATE SET value = c.value + 1 RETURNING value"
)
SELECT: Final = "SELECT value FROM bench_counter WHERE name = %s"

type Call = Callable[[int], Awaitable[object]]
type Calls = dict[str, Call]


def main(kinds: Sequence[str] = ("redis", "postgres")) -> None:
    servers = harness.set_up()
    peers = {
        "redis": ("redis.asyncio", redis_calls(servers.redis)),
        "postgres": ("psycopg's async pool", psycopg_calls(servers.postgres)),
    }
    with asyncio.Runner() as runner:

        def turn(call: Call, tasks: int) -> harness.Cost:
            return harness.cost(lambda: runner.run(crowd(call, tasks)), servers)

        for kind in kinds:
            name, peer = peers[kind]
            theirs = runner.run(peer.__aenter__())
            rows = []
            for operation, ours in our_calls(kind).items():
                for tasks in TASKS:
                    if operation == SHARED and tasks < 50:
                        continue  # these rows are about a crowd
                    turns = {name: partial(turn, theirs[operation], tasks), "dref_django": partial(turn, ours, tasks)}
                    _peer, (_name, *figures) = harness.costs((), turns)
                    rows.append((operation, str(tasks), *figures))
            runner.run(peer.__aexit__(None, None, None))
            harness.table((f"{kind}, beside {name}", "tasks", *harness.COSTS), rows)


async def crowd(call: Call, tasks: int) -> int:
    each = max(1, CALLS // tasks)

    async def one(number: int) -> None:
        for _ in range(each):
            await call(number)

    await asyncio.gather(*map(one, range(tasks)))
    return tasks * each


async def passed(entered: AbstractAsyncContextManager[Any]) -> None:
    async with entered:
        pass


def our_calls(using: str) -> Calls:
    from dref_django import Counter, lock

    counters = [Counter(f"views.{number}", using=using) for number in range(max(TASKS))]
    return {
        "increment": lambda number: counters[number].aincrement(),
        SHARED: lambda number: counters[0].aincrement(),
        "get": lambda number: counters[number].aget(),
        "lock": lambda number: passed(lock(f"order:{number}", using=using)),
    }


@asynccontextmanager
async def redis_calls(url: str) -> AsyncIterator[Calls]:
    from redis.asyncio import BlockingConnectionPool, Redis

    client: Any = Redis.from_pool(BlockingConnectionPool.from_url(url, max_connections=100))
    async with client:
        yield {
            "increment": lambda number: client.incr(f"views.{number}"),
            SHARED: lambda number: client.incr("views.0"),
            "get": lambda number: client.get(f"views.{number}"),
            "lock": lambda number: passed(client.lock(f"order:{number}", timeout=30)),
        }


@asynccontextmanager
async def psycopg_calls(url: str) -> AsyncIterator[Calls]:
    from psycopg_pool import AsyncConnectionPool

    async def query(sql: str, number: int) -> object:
        async with pool.connection() as connection:
            cursor = await connection.execute(sql, [f"views.{number}"], prepare=True)
            return await cursor.fetchone()

    async def advisory(number: int) -> None:
        async with pool.connection() as connection:
            await connection.execute("SELECT pg_advisory_lock(%s)", [number], prepare=True)
            await connection.execute("SELECT pg_advisory_unlock(%s)", [number], prepare=True)

    async with AsyncConnectionPool(url, min_size=4, kwargs={"autocommit": True}, open=False) as pool:
        async with pool.connection() as connection:
            await connection.execute("CREATE TABLE bench_counter (name text PRIMARY KEY, value bigint NOT NULL)")
        yield {
            "increment": partial(query, UPSERT),
            SHARED: lambda number: query(UPSERT, 0),
            "get": partial(query, SELECT),
            "lock": advisory,
        }


if __name__ == "__main__":
    main(sys.argv[1:])
