"""Limits, beside the counts of many other keys."""

from .kind import Calls, Kind, new_name


class Limits(Kind):
    """keys of a limit"""

    def add(self, some: range) -> None:
        limit = self.dref.Limit("own", "1/d", unavailable="raise")
        for number in some:
            limit.take(number)

    def calls(self) -> Calls:
        wide, narrow = (self.dref.Limit("own", rate, unavailable="raise") for rate in ("1000000/d", "1/d"))
        return {
            **self.methods(wide, take=("key",), wait=("key",), usage=("key",)),
            "Limit.await_": lambda: self.wait(wide.await_("key")),
            "take, a new key": lambda: wide.take(new_name()),
            "take, refused": lambda: narrow.take("refused"),
            "take, reset": lambda: (wide.take("reset"), wide.reset("reset")),
            "take, areset": lambda: (wide.take("reset"), self.wait(wide.areset("reset"))),
        }
