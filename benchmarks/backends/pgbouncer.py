"""What does a pooler in transaction mode cost without LISTEN_DSN?"""

from functools import partial

from benchmarks import harness
from benchmarks.locks.free_locks import passed_anew

WAYS = {"direct": "with LISTEN_DSN", "pooled": "through PgBouncer"}


def main() -> None:
    from django.core.management import call_command

    from example_project.servers.pgbouncer import PgBouncer
    from tests.support.servers import PostgresServer

    with PostgresServer() as postgres, PgBouncer(postgres.port) as pooler:
        servers = harness.Servers(redis="", postgres=pooler.url, pids=(postgres.pid, pooler.pid))
        aliases = {
            "default": "memory",
            "direct": {"BACKEND": "postgres", "OPTIONS": {"LISTEN_DSN": postgres.url}},
            "pooled": {"BACKEND": "postgres", "OPTIONS": {"LOCKS": "lease"}},
        }
        harness.configure(servers, DREF_BACKENDS=aliases)
        call_command("migrate", verbosity=0)
        compare(servers)


def compare(servers: harness.Servers) -> None:
    from dref_django import Counter, Lock, backends

    locks = {way: partial(passed_anew, partial(Lock, using=alias), alias) for alias, way in WAYS.items()}
    harness.call_costs("lock", servers, locks, count=60)
    increments = {way: Counter(alias, using=alias).increment for alias, way in WAYS.items()}
    harness.call_costs("increment", servers, increments, count=100)
    for alias in WAYS:
        backends.get_backend(alias).close()
