"""Lets `dref doctor` notice rows that have arrived without the values of their ref fields, as from a dump."""

from collections.abc import Iterator
from typing import Final

from django.core import checks

from dref_django import backends
from dref_django.backends.identity import comparison, damage, store_id
from dref_django.core.errors.caught_errors import raise_if_fatal
from dref_django.monitoring.ref_fields import fields_of

NO_VALUES: Final = (
    "dref.W113"  # docs: `doctor`: a model with ref fields has rows, but the backend has never had a value
)


def check_rows(alias: str) -> Iterator[checks.CheckMessage]:
    """Warns if there are rows with ref fields, but neither the store nor the database knows of any value.

    The check for data loss misses that: a dump's record of its store is rejected together with its values.
    """
    backend, fields = backends.get_backend(alias), fields_of(alias)
    if not fields or backend.guard is None or comparison.has_had_a_store(backend):
        return
    if damage.tally(backend).number or store_id.holds_values(backend):
        return
    labels = []
    for model in {field.owner for field in fields}:
        try:
            if model._base_manager.exists():
                labels.append(model._meta.label)
        except Exception as error:  # the table may be missing, or the manager may need a request's state
            raise_if_fatal(error)
    if labels:
        yield checks.Warning(
            f"There are rows of {', '.join(sorted(labels))}, but the backend {alias!r} has no values, so all their ref "
            "fields have their defaults.",
            hint="If the rows come from a dump, their values were not loaded; see docs/operations/backups.md. If the "
            "site is new to dref_django, this warning ends with its first value.",
            id=NO_VALUES,
        )
