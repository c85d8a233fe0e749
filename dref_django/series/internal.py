"""Access to a series' internals for the other packages of dref_django. Not for use in projects."""

from dref_django import backends
from dref_django.backends.flows import Flow, drive

from .reading import Query, Reading
from .series import Series


def reading_series(series: Series, query: Query) -> Flow[Reading]:
    """Returns a flow that reads the buckets from which all points and totals of `query` are computed."""
    return series._read(query)


def read_series(series: Series, query: Query) -> Reading:
    """Reads the buckets from which all points and totals of `query` are computed."""
    return drive(backends.get_backend(series.using), series._read(query))
