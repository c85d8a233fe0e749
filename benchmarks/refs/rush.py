"""How fast do 32 processes sell 1,000 items with decrement(floor=0), beside a conditional UPDATE?

Each process buys until it is refused. This process fills the stock, and runs the Raft node.
"""

import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any, Final

from benchmarks import harness
from dref_django import Counter, OutOfBounds
from dref_django.backends import get_backend

PROCESSES: Final = 32
ITEMS: Final = 1000
ROUNDS: Final = 5


class ColumnStock:
    def __init__(self) -> None:
        from django.db import models

        class Product(models.Model):
            stock = models.BigIntegerField()

            class Meta:
                app_label = "bench"

            def __str__(self) -> str:
                return str(self.stock)

        self._product: Any = Product._default_manager.filter(pk=1)
        self._one_less = models.F("stock") - 1

    def fill(self) -> None:
        self._product.update(stock=ITEMS)

    def buy(self) -> bool:
        return bool(self._product.filter(stock__gt=0).update(stock=self._one_less))

    def left(self) -> int:
        return int(self._product.get().stock)


class CounterStock:
    def __init__(self, using: str) -> None:
        self._counter = Counter("stock", using=using)

    def fill(self) -> None:
        self._counter.set(ITEMS)

    def buy(self) -> bool:
        try:
            self._counter.decrement(floor=0)
        except OutOfBounds:
            return False
        return True

    def left(self) -> int:
        return self._counter.get()


Stock = ColumnStock | CounterStock


def stocks() -> dict[str, Stock]:
    return {
        "filter(stock__gt=0).update()": ColumnStock(),
        "redis: decrement(floor=0)": CounterStock("redis"),
        "postgres: decrement(floor=0)": CounterStock("postgres"),
        "raft: decrement(floor=0)": CounterStock("raft"),
    }


def backends(data_dir: str) -> dict[str, object]:
    """On a busy machine, one buyer can wait for longer than the default `TIMEOUT`. An UPDATE has no limit."""
    return {
        "postgres": {"BACKEND": "postgres", "TIMEOUT": 120},
        "raft": {"BACKEND": "raft", "TIMEOUT": 120, "OPTIONS": {"DATA_DIR": data_dir}},
    }


def main() -> None:
    from django.db import connection

    with ExitStack() as stack:
        data_dir = stack.enter_context(tempfile.TemporaryDirectory())
        servers = harness.set_up(backends=backends(data_dir))
        stack.callback(get_backend("raft").close)
        with connection.cursor() as cursor:
            cursor.execute("CREATE TABLE bench_product (id bigint PRIMARY KEY, stock bigint NOT NULL)")
            cursor.execute("INSERT INTO bench_product VALUES (1, 0)")
        contenders = stocks()
        for stock in contenders.values():
            stock.fill()  # starts the Raft node before a worker can
        arguments = (__name__, servers.redis, servers.postgres, data_dir)
        workers = [stack.enter_context(harness.start(*arguments)) for _ in range(PROCESSES)]
        for worker in workers:
            answer(worker)
        sales: dict[str, Callable[[], float]] = {
            name: partial(sell_out, name, stock, workers) for name, stock in contenders.items()
        }
        harness.in_turns(sales, 1)  # opens the connections
        harness.compare(f"{PROCESSES} processes sell exactly {ITEMS:,} items", sales, rounds=ROUNDS)


def sell_out(name: str, stock: Stock, workers: Sequence[subprocess.Popen[str]]) -> float:
    """Fills the stock, and lets all workers buy it. Returns the sales per second."""
    stock.fill()
    began = time.perf_counter()
    for worker in workers:
        print(name, file=worker.stdin, flush=True)
    sold = sum(answer(worker) for worker in workers)
    seconds = time.perf_counter() - began
    left = stock.left()
    if sold != ITEMS or left:
        sys.exit(f"{name} has sold {sold} of {ITEMS} items, and {left} are left.")
    return ITEMS / seconds


def answer(worker: subprocess.Popen[str]) -> int:
    assert worker.stdout is not None
    return int(worker.stdout.readline())


def work(servers: harness.Servers, data_dir: str) -> None:
    """Buys from the stock that each line of the input names until it is refused, and prints how many it got."""
    harness.configure(servers, backends=backends(data_dir))
    contenders = stocks()
    print(0, flush=True)  # this process is ready
    for line in sys.stdin:
        stock = contenders[line.strip()]
        bought = 0
        while stock.buy():
            bought += 1
        print(bought, flush=True)


if __name__ == "__main__":
    work(harness.Servers(sys.argv[1], sys.argv[2]), sys.argv[3])
