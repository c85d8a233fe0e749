"""Reports the values of tenants' rows that are stored under the public schema's names, where no row reads them."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from django.apps import apps
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from dref_django import backends
from dref_django.exceptions import DRefError
from dref_django.refs.catalog import label

from . import names, tenants
from .databases.aliases import naming_alias
from .definitions import DRefField
from .lifecycle.orphans import has_refs
from .registry import declared_fields

_HINT: Final = (
    "Before 0.9.2, async code and threads stored the values of all tenants there. To move them to their tenants, see "
    '"Stored data of earlier releases" in CHANGELOG.md.'
)


def check_public_values() -> list[checks.CheckMessage]:
    messages: list[checks.CheckMessage] = []
    for field in declared_fields(tuple(apps.get_models())):
        with suppress(DRefError, ImproperlyConfigured):  # the checks of the backend report these
            if field.pattern.has_schemas and (prefix := _unread_prefix(field)) is not None:
                text = f"Values of {field} are stored under {label(prefix)!r}, but no public table has its rows."
                # docs: `--deploy`: values of tenants' rows are stored under `public/`, by a release before 0.9.2
                messages.append(checks.Warning(text, hint=_HINT, id="dref.W123"))
    return messages


def _unread_prefix(field: DRefField[Any]) -> str | None:
    """Returns the field's prefix in the public schema if that has values but no table, else None."""
    model = field.owner
    alias = naming_alias(model, field.database_of(None))
    connection = connections[alias]
    if not hasattr(connection, "schema_name") or tenants.is_in_public(model):
        return None
    if backends.get_backend(field.ref_using).would_create_store():
        return None
    if not tenants.differs_in_tenants(names.namespace, model, alias):
        return None
    with tenants.entered(tenants.public(), alias):
        try:
            prefix = field.pattern.prefix(alias)
        except Exception:  # the function needs a tenant, so nothing can have been stored without one
            return None
        if has_refs(field, alias) and model._meta.db_table not in connection.introspection.table_names():
            return prefix
    return None
