"""Finds series by name, for the admin, the shell and live pages."""

from typing import NamedTuple

from dref_django import backends
from dref_django.backends import settings as conf
from dref_django.backends.flows import pages
from dref_django.core.commands import Read, Scan

from .head import Head, head_name
from .pages import PREFIX, series_of
from .series import Series, declared_series, known_series, undeclared
from .spans import DAY, Resolution, spelt


class Listed(NamedTuple):
    series: Series
    resolutions: list[Resolution]
    """The stored resolutions, or else the declared ones. Empty if the series is neither stored nor declared."""

    @property
    def keep(self) -> str:
        return ", ".join(f"{spelt(step)} for {spelt(keep)}" for step, keep in self.resolutions)

    @property
    def longest(self) -> int:
        return max((keep for _, keep in self.series.resolutions or self.resolutions), default=DAY)

    @property
    def usual_window(self) -> int:
        """The seconds of data to show by default: a day, or 24 buckets if longer, but no more than the series keeps."""
        finest = min((step for step, keep in self.resolutions if keep >= min(DAY, self.longest)), default=1)
        return min(max(DAY, 24 * finest), self.longest)


def series_for(name: str, using: str = conf.DEFAULT_ALIAS) -> Series:
    """Returns the series that is declared as `name`, or else an undeclared `Series` for reading the stored data."""
    return known_series(name, using) or undeclared(name, using)


def declaring_alias(name: str) -> str | None:
    """Returns the alias of the first backend on which this process declares the series `name`, or None."""
    return next((alias for alias in conf.aliases() if known_series(name, alias)), None)


def listed(name: str, using: str = conf.DEFAULT_ALIAS) -> Listed:
    series = series_for(name, using)
    (reply,) = backends.get_backend(using).execute([Read(head_name(name))])
    stored = Head.of(name, reply.data).steps()
    return Listed(series, [Resolution(*each) for each in stored.items()] or sorted(series.resolutions))


def sizes(prefix: str = "", using: str = conf.DEFAULT_ALIAS) -> dict[str, int]:
    """Returns the stored size in bytes of each declared or stored series, keyed and sorted by name."""
    found = {name: 0 for name in declared_series(using) if name.startswith(prefix)}
    for rows in pages(backends.get_backend(using), Scan(PREFIX + prefix, limit=1000)):
        for row in rows:
            if (name := series_of(row.name)) is not None:
                found[name] = found.get(name, 0) + row.size
    return dict(sorted(found.items()))
