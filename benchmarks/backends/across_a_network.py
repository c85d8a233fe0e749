"""What do increments and locks cost when the server is a round trip of 1 ms away?

The contenders are those of `increments` and `free_locks`, which measure on loopback. Here the clock matters most.
"""

from benchmarks import harness
from benchmarks.locks import free_locks
from benchmarks.refs import increments


def main() -> None:
    servers = harness.set_up(round_trip=0.001)
    harness.call_costs("Increment on Redis", servers, increments.on_redis(servers), count=30)
    harness.call_costs("Increment on PostgreSQL", servers, increments.on_postgres(servers), count=30)
    harness.call_costs("Lock on Redis", servers, free_locks.on_redis(servers), count=15)
    harness.call_costs("Lock on PostgreSQL", servers, free_locks.on_postgres(), count=15)
