"""Tells whether a project needs a backend. It does not if it has only blocks, live lists and live columns."""

from contextlib import suppress

from dref_django.backends.missing import is_for_pages
from dref_django.limits import catalog as limits
from dref_django.limits.limit import declared_limits
from dref_django.logs.log import declared_logs
from dref_django.refs.declared import declared_names
from dref_django.schedules.declared import schedules
from dref_django.series.series import declared_series

from .ref_fields import all_fields


def needs_backend() -> bool:
    """Whether the project declares anything that needs a backend. Locks are not declared: they raise at first use."""
    with suppress(Exception):  # Django's own checks report a URLconf that cannot be imported
        limits.load()
    has_refs = not all(map(is_for_pages, declared_names()))
    return has_refs or any(find() for find in (all_fields, schedules, declared_limits, declared_logs, declared_series))
