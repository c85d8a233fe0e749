"""Refs: stored, declared, watched, buffered, and shown on pages."""

import asyncio
import itertools
from typing import Any

from .kind import LONG, Calls, Kind, new_name, numbers


class Refs(Kind):
    """stored refs"""

    many = 100_000
    prefix = "other."

    def add(self, some: range) -> None:
        from dref_django.core.commands import Write

        writes = (Write(f"{self.prefix}{number}", number) for number in some)
        for _, batch in itertools.groupby(writes, lambda write: self.backend.slot(write.name)):
            self.backend.execute(list(batch))

    def calls(self) -> Calls:
        dref = self.dref
        recorded, flag = dref.DRef("own.recorded", default=0, history=5), dref.Flag("flag")
        return {
            **self._of_values(),
            **self.methods(dref.Counter("own.count"), increment=(), decrement=()),
            **self.methods(flag, toggle=()),
            **self.methods(recorded, history=()),
            "set with history": lambda: recorded.set(next(numbers)),
            "Flag.roll_out": lambda: flag.roll_out(percent=next(numbers) % 100),
            "Flag.aroll_out": lambda: self.wait(flag.aroll_out(percent=next(numbers) % 100)),
            **self._of_listings(),
        }

    def _of_values(self) -> Calls:
        dref = self.dref
        ref, other = dref.DRef("ref", default=0, group="own"), dref.Counter("other", group="own")
        ref.set(1)

        def edit() -> None:
            with ref.edit() as draft:
                draft.value += 1

        async def aedit() -> None:
            async with ref.aedit() as draft:
                draft.value += 1

        async def transfer() -> None:
            await ref.aset(await ref.aget() + 1)
            await other.aincrement()

        def more(value: int) -> int:
            return value + 1

        return {
            **self.methods(ref, get=(), version=(), set=(1,), set_if_absent=(1,), compare_and_set=(1, 1)),
            **self.methods(ref, get_and_set=(1,), update=(more,), get_and_update=(more,), expire=(LONG,)),
            **self.methods(ref, modify=(lambda value: (None, value + 1),)),
            "DRef.edit": edit,
            "DRef.aedit": lambda: self.wait(aedit()),
            "set a new ref": lambda: dref.Counter(new_name()).set(1),
            "DRef.delete": lambda: (other.set(1), other.delete()),
            "DRef.adelete": lambda: (other.set(1), self.wait(other.adelete())),
            "transaction": dref.transaction(lambda: (ref.set(ref.get() + 1), other.increment())),
            "transaction, async": lambda: self.wait(dref.transaction(transfer)()),
        }

    def _of_listings(self) -> Calls:
        from dref_django.refs import catalog

        dref = self.dref
        dref.Counter("own.count").set(1)
        return {
            "list a group": lambda: catalog.page("own\x1f"),
            "list a prefix": lambda: catalog.page("own."),
            **self.stream("watch a prefix", lambda: dref.watch("own.c*")),
            **self.block("write lock", dref.ReadWriteLock("own").write),
            **self.methods(dref.Presence("own"), count=()),
        }


class Grouped(Refs):
    """refs of the same group"""

    many = 10_000
    prefix = "own\x1fothers."

    def calls(self) -> Calls:
        from dref_django.refs import catalog

        self.dref.Counter("count", group="own").set(1)
        return {
            "set a new ref": lambda: self.dref.Counter(new_name(), group="own").set(1),
            "list a prefix in the group": lambda: catalog.page("own\x1fc"),
        }


class Declared(Kind):
    """declared refs"""

    is_stored = False

    def add(self, some: range) -> None:
        self.kept += [self.dref.Counter(f"other.{number // 2}") for number in some]  # each name twice

    def calls(self) -> Calls:
        from django.template import Context, Engine

        self.dref.Counter("own.count").set(1)
        tag = Engine(builtins=["dref_django.templatetags.dref"]).from_string('{% dref "own.count" %}')
        return {
            "declare a ref": lambda: self.dref.Counter(new_name()),
            "{% dref %}": lambda: tag.render(Context()),
            **self.stream("watch a prefix", lambda: self.dref.watch("own.c*")),
        }


class Watched(Kind):
    """watched names"""

    many = 9000  # at 10,000, each first peek also drops the oldest name

    def add(self, some: range) -> None:
        from dref_django.streams.hub import get_hub

        for ready in [get_hub(self.backend).keep_near(f"other.{n}") for n in some]:
            ready.result()

    def calls(self) -> Calls:
        dref = self.dref
        counter, flag, told = dref.Counter("own.count"), dref.Flag("flag"), dref.Counter("own.told")
        counter.set(1)
        flag.roll_out(percent=50)
        next(stream := told.changes())
        return {
            **self.methods(counter, peek=()),
            **self.methods(flag, on=("ann",), variant=("ann",), explain=("ann",)),
            "get with max_staleness": lambda: counter.get(max_staleness=LONG),
            "first peek": lambda: dref.Counter(new_name()).peek(),
            **self.stream("watch a ref", lambda: dref.Counter(new_name()).changes()),
            **self.stream("watch a prefix", lambda: dref.watch("own.c*")),
            "add a callback, close it": lambda: counter.on_change(lambda change: None).close(),
            "increment, receive it": lambda: (told.increment(), next(stream)),
        }


class Callbacks(Watched):
    """callbacks of other refs"""

    many = 10_000
    is_stored = False

    def add(self, some: range) -> None:
        self.kept += [self.dref.Counter(f"other.{number}").on_change(lambda change: None) for number in some]


class Buffered(Kind):
    """unwritten buffered counters"""

    def add(self, some: range) -> None:
        for number in some:
            self.dref.BufferedCounter(f"{number}", group="other", flush_interval=LONG).increment()

    def calls(self) -> Calls:
        counter = self.dref.BufferedCounter("own", flush_interval=LONG)
        return {
            **self.methods(counter, increment=(), decrement=(), get=()),
            "increment, flush": lambda: (counter.increment(), counter.flush()),
            "increment, aflush": lambda: (counter.increment(), self.wait(counter.aflush())),
        }


class Pages(Kind):
    """live pages of other refs"""

    is_stored = False

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        from dref_django.live.delivery.fanout import Fanout

        super().__init__(loop)
        self.fanout = Fanout(self.backend, loop)
        self.sent = asyncio.Event()

    def outbox(self) -> Any:
        from dref_django.live.delivery.outbox import Outbox
        from dref_django.live.settings import Limits

        async def send(message: str) -> None:
            self.sent.set()

        return Outbox(send, Limits(window=2**40), bool, print, print)

    async def message(self) -> None:
        await self.sent.wait()
        self.sent.clear()

    def add(self, some: range) -> None:
        for number in some:
            self.fanout.watch(self.outbox(), name=f"other.{number}")
        self.wait(asyncio.sleep(0))

    def calls(self) -> Calls:
        counter = self.dref.Counter("own.count")
        counter.set(1)

        async def visit(**what: Any) -> None:
            outbox = self.outbox()
            sending = asyncio.create_task(outbox.run())
            self.fanout.watch(outbox, **what)
            await self.message()
            await counter.aincrement()
            await self.message()
            self.fanout.unwatch(outbox, **what)
            sending.cancel()

        return {
            "a page watches a ref": lambda: self.wait(visit(name="own.count")),
            "a page watches a prefix": lambda: self.wait(visit(prefix="own.")),
        }
