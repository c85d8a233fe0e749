"""What the other packages of dref_django may ask of a series, beside its public API. Not for projects."""

from __future__ import annotations

from dref_django import backends
from dref_django.backends.recipes import Flow, drive

from .reading import Query, Reading
from .series import Series


def reading_series(series: Series, query: Query) -> Flow[Reading]:
    """The recipe that reads the buckets from which all points and totals of the query are computed."""
    return series._read(query)


def read_series(series: Series, query: Query) -> Reading:
    """Runs `reading_series`."""
    return drive(backends.get_backend(series.using), series._read(query))
