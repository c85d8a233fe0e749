"""Locks and presence."""

import threading

from .kind import LONG, Calls, Kind, new_name


class Locks(Kind):
    """held locks"""

    def add(self, some: range) -> None:
        self.kept += [self.dref.lock(f"other.{n}", ttl=LONG).acquire() for n in some]

    def calls(self) -> Calls:
        from dref_django.locks import inspection

        dref = self.dref
        election, prices, done = dref.Election("own"), dref.ReadWriteLock("own"), dref.once("done")
        done.run(int)

        def partitions() -> None:
            gained = threading.Event()
            with dref.Partitions("own", 1, on_gained=lambda *_: gained.set()):
                gained.wait(LONG)

        return {
            **self.block("lock", lambda: dref.lock("own")),
            **self.block("lock a new name", lambda: dref.lock(new_name())),
            **self.block("lock two names", lambda: dref.lock("own", "second")),
            **self.block("semaphore", lambda: dref.Semaphore("own", 5)),
            **self.block("read lock", prices.read),
            **self.block("write lock", dref.ReadWriteLock("written").write),
            **self.block("lead", election.lead),
            **self.block("once", lambda: dref.once("own", key=new_name())),
            **self.methods(done, done=()),
            **self.methods(dref.once("never"), forget=()),
            **self.methods(election, leader=()),
            **self.stream("observe an election", election.observe),
            "campaign, resign": lambda: (election.campaign(), election.resign()),
            "join and leave partitions": partitions,
            "lock_info": lambda: inspection.lock_info("other.1"),
            "break_lock": lambda: inspection.break_lock("free"),
            "list locks by prefix": lambda: list(inspection.locks("own")),
        }


class Lists(Kind):
    """presence lists"""

    def add(self, some: range) -> None:
        from dref_django.locks.presence.presence_publisher import publisher_of

        for written in [publisher_of(self.backend, LONG).join(*self.place(n), {}) for n in some]:
            written.result()

    def place(self, number: int) -> tuple[str, str]:
        return f"other.{number}", "ann"

    def calls(self) -> Calls:
        room = self.dref.Presence("own", ttl=LONG)
        room.join("ann")
        return {
            "join, leave": lambda: (room.join("bob"), room.leave("bob")),
            "ajoin, aleave": lambda: (self.wait(room.ajoin("bob")), self.wait(room.aleave("bob"))),
            **self.methods(room, count=(), list=()),
            **self.stream("Presence.changes", room.changes),
        }


class Members(Lists):
    """members of the same list"""

    def place(self, number: int) -> tuple[str, str]:
        return "own", f"other.{number}"

    def calls(self) -> Calls:
        """The other operations read all members."""
        return {name: call for name, call in super().calls().items() if "join" in name}
