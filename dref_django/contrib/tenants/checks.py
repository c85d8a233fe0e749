"""The system checks of a project with tenants."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import DatabaseError, connections

from dref_django import backends
from dref_django.backends import scopes
from dref_django.backends import settings as conf
from dref_django.exceptions import DRefError
from dref_django.fields import names
from dref_django.fields.databases.aliases import naming_alias
from dref_django.fields.definitions import DRefField
from dref_django.fields.lifecycle.orphans import has_refs
from dref_django.fields.registry import all_fields
from dref_django.refs.catalog import label
from dref_django.rollouts import user_keys
from dref_django.rollouts.flag import flags_of

from .django_tenants import tenants

_HINT: Final = (
    "Before 0.9.2, async code and threads stored the values of all tenants there. To move them to their tenants, see "
    '"Stored data of earlier releases" in CHANGELOG.md.'
)


def check_shared_names() -> list[checks.CheckMessage]:
    listed = getattr(settings, scopes.SETTING, None)
    if isinstance(listed, list | tuple) and all(isinstance(each, str) for each in listed):
        return []
    text = f"{scopes.SETTING} must be a list of the names that all tenants share."
    hint = (
        'List the refs, locks, jobs, limits, rooms, logs and series that they should share, as in ["maintenance", '
        '"stripe:*"], or write []. In a tenant, any other name must contain its schema; see docs/guide/tenants.md.'
    )
    # docs: with tenants, `DREF_SHARED_NAMES` is not set
    return [checks.Error(text, hint=hint, id="dref.E129")]


def check_rollout_users() -> list[checks.CheckMessage]:
    """Reports the rollouts of earlier releases that name a user without a tenant, and so one user in each tenant."""
    if not scopes.current.has_own_users():
        return []
    messages: list[checks.CheckMessage] = []
    for using in conf.aliases():
        with suppress(DRefError, ImproperlyConfigured, DatabaseError):  # other checks report these
            if not backends.get_backend(using).would_create_store():
                messages += _bare_users(using)
    return messages


def _bare_users(using: str) -> Iterator[checks.CheckMessage]:
    for flag in flags_of(using):
        rollout = flag.rollout.get()
        keys = rollout and user_keys.lacking_schema(rollout.users | rollout.exclude_users)
        if keys and scopes.current.schemas().isdisjoint(scopes.parts(flag.name)):  # else only one tenant uses the flag
            key = min(keys)
            text = f"The rollout of {label(flag.name)!r} names the user {key} of every tenant."
            hint = f"In the admin or with roll_out(), put the tenant's schema before each user, as in acme/{key}."
            # docs: `--deploy`: a rollout names users without their tenant
            yield checks.Error(text, hint=hint, id="dref.E130")


def check_public_values() -> list[checks.CheckMessage]:
    """Reports values of tenants' rows that are stored under the public schema's names, where no row reads them."""
    messages: list[checks.CheckMessage] = []
    for field in all_fields():
        with suppress(DRefError, ImproperlyConfigured):  # the checks of the backend report these
            if field.pattern.has_schemas and (prefix := _unread_prefix(field)) is not None:
                text = f"Values of {field} are stored under {label(prefix)!r}, but no public table has its rows."
                # docs: `--deploy`: values of tenants' rows are stored under `public/`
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
    with tenants.entered(tenants.public, alias):
        try:
            prefix = field.pattern.prefix(alias)
        except Exception:  # the function needs a tenant, so nothing can have been stored without one
            return None
        if has_refs(field, alias) and model._meta.db_table not in connection.introspection.table_names():
            return prefix
    return None
