"""The steps that scenarios are made of. To add one, add a method to `Steps`.

Most of them use one counter, the `views` of row 1, either through a row or through a plain `Counter` of the same name.
"""

import asyncio
import itertools
from functools import partial

from django.db import models

import dref_django as dref
from dref_django import backends
from dref_django.fields import DRefCounterField
from dref_django.signals import ChangeSignal
from dref_django.streams import callbacks, hub, recent_reads, shown_rows

from . import scheduler
from .checks import Checks, Watch
from .network import RemoteBackend

LATENCY = 0.005
# So that a few steps reach these limits.
hub.NEAR_LIMIT = shown_rows.MAX_CHANGES = recent_reads.MAX_NAMES = callbacks.TURN = 2


class Article(models.Model):  # noqa: DJ008
    views = DRefCounterField()
    likes = DRefCounterField()

    class Meta:
        app_label = "switches"


def load(*keys):
    columns = ["id"]  # rows that share this list count as those of one query
    return [Article.from_db("default", columns, [key]) for key in keys]


class Steps:
    def __init__(self):
        self.backend = RemoteBackend()
        backends.install("default", self.backend)
        self.rows = load(1, 2)
        self.ref = dref.Counter(self.rows[0].views.name)
        self.flag = dref.Flag("sale")
        self.signal = ChangeSignal()
        self.check = Checks(self.backend, self.ref.name)

    def increment(self):
        self.check.wrote(self.ref.increment())

    def remote_write(self):
        self.backend.increment_elsewhere(self.ref.name)

    def delete(self):
        self.check.only_increments = False
        self.ref.delete()

    def get(self):
        self.check.wrote(self.ref.get())

    def peek(self):
        self.check.read("peek()", self.ref.peek)

    def apeek(self):
        self.check.read("apeek()", lambda: asyncio.run(self.ref.apeek()))

    def peek_other(self):  # if the near cache has two values already, this evicts one
        dref.Counter(f"other{self.check.hub.arrivals}").peek()

    def show_row(self):  # after two changes without this step, the process stops watching the value
        self.check.read("a row", lambda: str(load(1)[0].views))

    def show_sibling(self):
        str(load(1)[0].likes)

    def show_list(self):
        self.check.read("a list", lambda: str(self.rows[0].views))

    def show_new_list(self):
        self.check.read("a new list", lambda: str(load(1, 2)[0].views))

    def count_and_show(self):
        (row,) = load(1)
        self.check.wrote(row.views.increment())
        self.check.read("a counted row", lambda: str(row.views))

    def wait(self):  # the next step races with the arrival of a slow message
        scheduler.wait(seconds=LATENCY)

    def slow_replies(self):
        self.backend.reply_delay = LATENCY

    def slow_notices(self):
        self.backend.notice_delays = itertools.repeat([LATENCY])

    def unordered_notices(self):  # every second one overtakes the one before it, and later arrives again
        self.check.hub._cache._ordered = False
        self.backend.notice_delays = itertools.cycle([[LATENCY], [0, 2 * LATENCY]])

    def cut(self):  # only the listener loses its connection
        self.check.had_outage = self.backend.is_cut = True
        self.check.hub.start().call_soon_threadsafe(self.check.hub.down, "simulated")

    def outage(self):
        self.backend.is_down = True
        self.cut()

    def reconnect(self):
        self.backend.is_down = self.backend.is_cut = False
        self.check.hub.start().call_soon_threadsafe(self.check.hub.up, self.backend.epoch)

    def heartbeat(self):
        self.check.hub.start().call_soon_threadsafe(partial(self.check.hub._resync.recheck_all, audit=True))

    def freeze(self):  # only for the set-up
        scheduler.now += 15

    def on_change(self):
        self._watch("callback", lambda receive: self.ref.on_change(receive, every=True).close, every=True)

    def on_change_at_import(self):  # the package recognises an import by this file name
        exec(compile("self.on_change()", "<frozen importlib._bootstrap>", "exec"), {"self": self})  # noqa: S102

    def connect(self):
        self._watch("receiver", partial(self._connect, self.ref))

    async def aconnect(self):  # on an event loop, it does not wait for the snapshot
        self.connect()

    def connect_to_all(self):
        self._watch("receiver", partial(self._connect, None))

    def stream(self):  # opens a stream, and leaves all but its first value to another thread
        stream = self.ref.changes(every=True)
        written = self.check.written
        first = next(stream)
        self.check.require(first.value >= written, "a new stream missed a write of this process")
        self._iterate(stream, [first], every=True)

    def iterate(self):  # here the other thread also opens the stream
        self._iterate(self.ref.changes(), [])

    def iterate_small_buffer(self):
        self._iterate(self.ref.changes(every=True, buffer=1), [], every=True)

    def iterate_prefix(self):
        self._iterate(dref.watch("switches.*"), [], value=0)

    def close(self):  # the newest open callback, receiver or stream
        for watch in [watch for watch in self.check.watches if watch.close][-1:]:
            close = watch.close
            watch.close = None
            close()
            watch.allowed = len(watch.changes) + 1  # a call may be under way

    def _watch(self, kind, subscribe, *, every=False):
        changes = []
        close = subscribe(lambda change, **_: changes.append(change))
        self.check.watches.append(Watch(kind, close, changes, every, self.backend.stored(self.ref.name)))

    def _connect(self, sender, receive):
        self.signal.connect(receive, sender=sender, weak=False)
        return partial(self.signal.disconnect, receive, sender=sender)

    def _iterate(self, stream, changes, **options):
        self.check.watches.append(Watch("stream", stream.close, changes, **options))
        scheduler.spawn("consumer", lambda: changes.extend(stream))

    def switch_on(self):
        self.flag.set(True)

    def roll_out(self):
        self.flag.roll_out(percent=100)

    def switch_off(self):
        self.flag.set(False)

    def exclude_user(self):
        self.flag.roll_out(exclude_users=[7])

    def check_flag(self):  # the user must get the same answer as in the set-up
        is_on = self.flag.on(7)
        self.check.require(is_on == vars(self).setdefault("was_on", is_on), "a flag gave another answer")
