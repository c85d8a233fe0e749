"""Logs: one with many pages, and many that are declared."""

from functools import partial

from .kind import LONG, Calls, Kind, new_name

EVENT = "x" * 2500


class Events(Kind):
    """events of 2.5 KB in the same log"""

    def add(self, some: range) -> None:
        log = self.dref.Log("own", keep=10**9, ttl=LONG)
        self.kept += [log.append(EVENT) for _ in some]

    def calls(self) -> Calls:
        from dref_django.logs import catalog

        log = self.dref.Log("own", keep=10**9, ttl=LONG)
        return {
            **self.methods(log, append=(EVENT,), info=()),
            "read, the first": partial(log.read, limit=10),
            "read, the last": partial(log.read, last=10),
            "read, after a position": lambda: log.read(after=self.kept[len(self.kept) // 2], limit=10),
            "aread": lambda: self.wait(log.aread(last=10)),
            **self.stream("follow", partial(log.follow, last=1)),
            "the names of all logs": catalog.names,
        }


class Logs(Kind):
    """declared logs"""

    is_stored = False

    def add(self, some: range) -> None:
        self.kept += [self.dref.Log(f"other.{number}") for number in some]

    def calls(self) -> Calls:
        from dref_django.logs import catalog

        return {
            "Log(), append, delete": lambda: ((log := self.dref.Log(new_name())).append(1), log.delete()),
            "a log by its name": partial(catalog.log_for, "other.0"),
        }
