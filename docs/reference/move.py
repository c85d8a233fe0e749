"""Moves values to their tenants. Read "Stored data of earlier releases" in CHANGELOG.md before you run it."""

# ruff: noqa: T201

from django.apps import apps
from django.db import connection
from django.db.models import QuerySet
from django_tenants.utils import get_public_schema_name, get_tenant_model, schema_context

from dref_django.backends import get_backend
from dref_django.core.commands import ABSENT, Delete, Scan, Status, Write
from dref_django.fields import DRefField


def pages(backend, prefix):
    cursor = ""
    while True:
        (reply,) = backend.execute([Scan(prefix, cursor, limit=1000, values=True)])
        yield reply.page
        cursor = reply.cursor
        if not cursor:
            return


def last_key(model, tables):  # the highest that this schema has issued, or None
    key = model._meta.pk
    while key.remote_field:  # a link to a parent
        key = key.target_field
    table = key.model._meta.db_table
    if table not in tables:
        return None
    with connection.cursor() as cursor:
        place = [connection.ops.quote_name(table), key.column]
        cursor.execute("SELECT s, has_sequence_privilege(s, 'SELECT') FROM pg_get_serial_sequence(%s, %s) s", place)
        sequence, may_read = cursor.fetchone()
        if sequence is None:
            return None
        if not may_read:
            return float("inf")
        cursor.execute(f"SELECT last_value - (NOT is_called)::int FROM {sequence}")  # noqa: S608 - PostgreSQL quoted it
        return cursor.fetchone()[0]


def names_of_rows(field, keys):
    names = {key: set() for key in keys}
    deleted = set()
    for schema in {get_public_schema_name(), *get_tenant_model()._base_manager.values_list("schema_name", flat=True)}:
        with schema_context(schema):
            tables = connection.introspection.table_names()
            if field.owner._meta.db_table in tables:
                found = set(QuerySet(field.owner, using="default").filter(pk__in=keys).values_list("pk", flat=True))
                for key in found:
                    names[key].add(field.pattern.name(key, "default"))
                if last := last_key(field.owner, tables):
                    deleted |= {key for key in keys if key <= last} - found
    return [(key, names[key], key in deleted) for key in keys]


def move(backend, old, names, was_deleted):
    if old.name in names:
        return "left, because a row of the public schema uses it"
    if len(names) != 1:
        return f"left, because {len(names)} tenants have that key"
    if was_deleted:
        return "left, because a deleted row may have had that key"
    (new,) = names
    if backend.execute([Write(new, old.data, ABSENT, old.left)])[0].status is not Status.APPLIED:
        return f"left, because {new} has a value"
    if backend.execute([Delete(old.name, old.version)])[0].status is not Status.APPLIED:
        return f"copied to {new}, but left, because it has changed since"
    return f"moved to {new}"


def ref_fields():
    for model in apps.get_models():
        for field in model._meta.private_fields:
            if isinstance(field, DRefField) and field.owner is model:
                yield field


for field in ref_fields():
    backend = get_backend(field.ref_using)
    for page in pages(backend, field.pattern.prefix("default")):
        stored = {field.pattern.pk(each.name, "default"): each for each in page}
        stored.pop(None, None)  # the values of other fields
        for key, names, was_deleted in names_of_rows(field, list(stored)):
            if names != {stored[key].name}:
                outcome = move(backend, stored[key], names, was_deleted)
                print(f"{stored[key].name} {outcome}".replace("\x1f", " "))  # this character ends a group
