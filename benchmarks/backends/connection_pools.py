"""What do our own connections and pools save, beside those of redis-py and psycopg?"""

import time

from benchmarks import harness

TIMEOUT = 5.0


def main() -> None:
    servers = harness.set_up()
    on_redis(servers.redis)
    on_postgres(servers.postgres)


def on_redis(url: str) -> None:
    import redis

    from dref_django.backends import get_backend
    from dref_django.backends.redis import RedisBackend
    from dref_django.backends.redis.pools import ThreadPool
    from dref_django.backends.redis.resp import pack

    backend = get_backend("redis")
    assert isinstance(backend, RedisBackend)
    ours, client = (
        ThreadPool(backend.server, None, 1, backend.verify_leases),
        redis.Redis.from_url(url, socket_timeout=TIMEOUT),
    )
    harness.rates(
        "Redis, ECHO",
        {
            "redis-py": lambda: client.echo(b"hello"),
            "our pool": lambda: ours.exchange(pack(b"ECHO", b"hello"), 1, time.monotonic() + TIMEOUT),
        },
    )


def on_postgres(url: str) -> None:
    import psycopg
    from psycopg_pool import ConnectionPool

    from dref_django.backends import get_backend
    from dref_django.backends.postgres import PostgresBackend

    backend = get_backend("postgres")
    assert isinstance(backend, PostgresBackend)

    def select(connection: psycopg.Connection) -> object:
        return connection.execute("SELECT %b", (1,), prepare=True, binary=True).fetchall()

    def pooled() -> object:
        with pool.connection() as connection:
            return select(connection)

    with (
        ConnectionPool(url, min_size=1, kwargs={"autocommit": True}) as pool,
        psycopg.connect(url, autocommit=True) as alone,
    ):
        harness.rates(
            "PostgreSQL, a prepared SELECT",
            {
                "psycopg_pool": pooled,
                "one psycopg connection, no pool": lambda: select(alone),
                "our pool": lambda: backend.pool.execute("SELECT $1", (1,), time.monotonic() + TIMEOUT),
            },
        )
