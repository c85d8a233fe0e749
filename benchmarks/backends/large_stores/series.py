"""Time series. Their buckets are stored as refs are, so only what a process keeps could grow."""

from .kind import LONG, Calls, Kind


class Series(Kind):
    """series with unwritten values"""

    is_stored = False

    def add(self, some: range) -> None:
        for number in some:
            self.kept.append(series := self.dref.Series(f"other.{number}", {"1h": "1d"}, flush_interval=LONG))
            series.add()

    def calls(self) -> Calls:
        series, short_lived = (self.dref.Series(name, flush_interval=LONG) for name in ("own", "short-lived"))
        return {
            **self.methods(series, add=(), points=("1h",), total=("1h",)),
            "add, flush": lambda: (series.add(), series.flush()),
            "add, aflush": lambda: (series.add(), self.wait(series.aflush())),
            **self.methods(short_lived, delete=()),
        }
