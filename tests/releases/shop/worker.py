"""A process of the shop. Each line on its input names a method of `Orders`; it answers with a line of JSON."""

import json
import os
import sys
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import django
from django.conf import settings
from django.core.management import call_command

import dref_django

DEPENDENT = """from django.db import migrations

class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial"), ("dref_django", "{name}")]
"""


@dataclass
class Order:
    number: int
    state: str = "new"


def say(*words):
    sys.stdout.write(json.dumps(words) + "\n")
    sys.stdout.flush()


class Orders:
    def __init__(self):
        self.hits = dref_django.Counter("hits")
        self.latest = dref_django.DRef("latest order", Order(0))
        self.critical = dref_django.lock("critical", timeout=0, ttl=3600)

    def manage(self, *arguments):
        call_command(*arguments, verbosity=0, stdout=sys.stderr)  # the output is for answers

    def install(self):
        """Makes the shop's migrations, of which one depends on the release's last, and runs them."""
        self.manage("makemigrations", "shop")
        last = max(Path(dref_django.__file__).parent.glob("migrations/0*.py"))
        Path("shop_migrations/0002_dependent.py").write_text(DEPENDENT.format(name=last.stem))
        sys.path_importer_cache.clear()
        self.manage("migrate")

    def write(self):
        from . import contents

        contents.write()

    def read(self):
        from . import contents

        return contents.read()

    def consume(self):
        from . import contents

        return contents.consume()

    def doctor(self):
        from . import contents

        return contents.dref("doctor")

    def snapshot_every(self, requests):
        self.hits.get()
        for name, module in list(sys.modules.items()):
            if name.startswith("dref_django") and "SNAPSHOT_REQUESTS" in vars(module):
                module.SNAPSHOT_REQUESTS = requests

    def count(self, times):
        for _ in range(times):
            self.hits.increment()
        return self.hits.get()

    def draw(self, times):
        """Returns the results of these increments."""
        return [self.hits.increment() for _ in range(times)]

    def start_drawing(self):
        """Increments in a thread, until `stop_drawing`."""

        def draw():
            numbers = []
            while not self.enough.is_set():
                numbers += self.draw(1)
            return numbers + self.draw(1)

        self.enough = threading.Event()
        self.drawing = ThreadPoolExecutor().submit(draw)

    def stop_drawing(self):
        self.enough.set()
        return self.drawing.result()

    def hosts(self):
        from dref_django.backends import get_backend

        return get_backend("default").attach().hosts

    def use_quota(self, tries, ceiling):
        """Returns the totals of the increments that were granted."""
        quota = dref_django.Counter("quota")
        granted = []
        for _ in range(tries):
            with suppress(dref_django.OutOfBounds):
                granted.append(quota.increment(ceiling=ceiling, ttl=3600))
        return granted

    def refusals(self):
        from dref_django.backends import get_backend
        from dref_django.backends.raft.cluster.diagnosis import leader_status

        return leader_status(get_backend("default"))["refused"]

    def join(self):
        """Waits for the backend, and says from now on which orders it sees."""
        self.hits.get()
        self.latest.on_change(lambda change: say(f"saw order {change.value.number}"))
        dref_django.start()
        self.latest.peek()

    def order(self, number):
        self.latest.set(Order(number, "paid"))

    def log(self, *numbers):
        """Appends these orders, and returns the numbers of all."""
        orders = dref_django.Log("orders", type=Order)
        for number in numbers:
            orders.append(Order(number))
        return [event.value.number for event in orders.read()]

    def take(self):
        """From a limit of two."""
        return bool(dref_django.Limit("logins", "2/d", unavailable="raise").take("ada"))

    def watch_all(self):
        self.stream = dref_django.watch("*").__enter__()

    def names_until_order(self, number):
        """Of the changes that the stream has shown until this order."""
        names = set()
        with self.stream:
            for change in self.stream:
                names.add(change.name)
                if change.name == self.latest.name and change.value == Order(number, "paid"):
                    break
        return sorted(names)

    def flag_answers(self, name, visitors):
        flag = dref_django.Flag(name)
        for ref in (flag, flag.rollout):
            ref.get()  # so that no notification is waited for
        return [flag.on(visitor) for visitor in visitors]

    def roll_out(self, name, rules):
        dref_django.Flag(name).roll_out(**rules)

    def revert_rollout(self, name):
        """As the admin's button does it."""
        rollout = dref_django.Flag(name).rollout
        rollout.set(rollout.history()[0].old)

    def switch_off(self, name):
        dref_django.Flag(name).set(False)

    def acquire(self):
        try:
            self.held = self.critical.acquire()
        except dref_django.LockTimeout:
            return False
        return True

    def queue_up(self, kind):
        """Waits for an exclusive lock of that kind in a thread, and holds it until `leave`."""
        guard = {
            "lock": dref_django.lock("queued"),
            "semaphore": dref_django.Semaphore("queued", permits=1),
            "rwlock": dref_django.ReadWriteLock("queued").write(),
        }[kind]
        self.holds = threading.Event()
        self.leaving = threading.Event()

        def hold():
            with guard:
                self.holds.set()
                self.leaving.wait()

        self.holding = threading.Thread(target=hold, daemon=True)
        self.holding.start()

    def is_holding(self, timeout):
        return self.holds.wait(timeout)

    def leave(self):
        self.leaving.set()
        self.holding.join()

    def waiting_processes(self, kind):
        from dref_django.locks.inspection import lock_info

        return [waiter.pid for waiter in lock_info("queued", kind=kind).waiting]

    def token(self):
        return self.held.token

    def release(self):
        self.critical.release(self.held)


def main(tree, folder, backend, database):
    assert Path(dref_django.__file__).parents[1] == Path(tree), "another release was imported"
    os.chdir(folder)
    Path("shop_migrations").mkdir(exist_ok=True)
    Path("shop_migrations/__init__.py").touch()
    sys.path.append(folder)
    settings.configure(
        SECRET_KEY="only for the tests of releases",
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "dref_django", "tests.releases.shop"],
        MIGRATION_MODULES={"shop": "shop_migrations"},
        DATABASES={"default": database},
        DREF_BACKEND=backend,
        SILENCED_SYSTEM_CHECKS=["dref.E023"],  # the tests' Redis keeps nothing on the disk
    )
    django.setup()
    orders = Orders()
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        if method == "exit":
            return
        try:
            say("answer", getattr(orders, method)(*arguments), None)
        except Exception, SystemExit:
            say("answer", None, traceback.format_exc())
