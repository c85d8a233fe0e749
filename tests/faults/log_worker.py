"""A process that writes, follows or consumes the log of `test_logs.py`. It takes commands as `worker.py` does."""

import itertools
import json
import logging
import sys
import threading
from pathlib import Path

from django.db import connections, transaction

from tests.faults.worker import LogLines, say  # sets Django up

# isort: split
from dref_django import Conflict, Log, OutcomeUnknown, Unavailable
from dref_django.logs.consumers import declared, worker

PADDING = "x" * 480

orders = Log("orders", keep=1_000_000)
_counts = itertools.count(1)
_consuming = []


def write(writer, count):
    for _ in range(count):
        label = f"{writer}.{next(_counts)}"
        try:
            say(event="acknowledged", label=label, position=str(orders.append([label, PADDING])))
        except OutcomeUnknown:
            say(event="unknown", label=label)
        except Unavailable, Conflict:
            say(event="refused", label=label)


def shown(event):
    return [event.position.number, str(event.position), "a gap" if event.gap else event.value[0]]


def read():
    return [shown(event) for event in orders.read()]


def follow():
    def report():
        for event in orders.follow():
            say(event="followed", shown=shown(event))

    threading.Thread(target=report, daemon=True).start()


def consume(folder, table):
    """Writes the number of each event into the table, in one transaction with the checkpoint, or else into a file."""
    declared.TTL, worker.POLL = 2.0, 0.1
    connections.settings["pg"]["CONN_MAX_AGE"] = None

    def wait_for_kill_if_asked(moment):
        try:
            Path(folder, moment).unlink()
        except FileNotFoundError:
            return
        say(event="waits for its kill")
        threading.Event().wait()

    @orders.consumer("billing", atomic=bool(table), backoff=0.01, start="oldest")
    def bill(event):
        wait_for_kill_if_asked("before")
        if table:
            with connections["pg"].cursor() as cursor:
                cursor.execute(f"INSERT INTO {table} (number) VALUES (%s)", [event.position.number])  # noqa: S608
            transaction.on_commit(lambda: wait_for_kill_if_asked("committed"), using="pg")
        else:
            with Path(folder, "handled").open("a") as file:
                file.write(f"{event.position.number}\n")
        wait_for_kill_if_asked("after")

    workers = worker.ConsumerWorkers(declared.consumers())
    thread = threading.Thread(target=workers.run)
    thread.start()
    _consuming.append((workers, thread))


def main():
    logger = logging.getLogger("dref_django")
    logger.addHandler(LogLines())
    logger.propagate = False
    commands = {each.__name__: each for each in (write, read, follow, consume)}
    for text in sys.stdin:
        command = json.loads(text)
        number = command.pop("id")
        say(id=number, result=commands[command.pop("do")](**command))
    for workers, thread in _consuming:
        workers.stop()
        thread.join()


if __name__ == "__main__":
    main()
