"""Finds a `search_path` that leads to the tables of another site."""

from typing import Final

import psycopg
from django.core.checks import CheckMessage, Error
from django.core.exceptions import ImproperlyConfigured

from dref_django.backends import scopes
from dref_django.backends import settings as conf
from dref_django.exceptions import DRefError

from .inspection import rows_of
lazy from .backend import PostgresBackend

_OTHER_SCHEMA: Final = (
    "SELECT max(ours.relnamespace::regnamespace::text) FROM pg_class ours, pg_class migrations "
    "WHERE ours.oid = to_regclass('dref_entry') AND migrations.oid = to_regclass('django_migrations') "
    "AND ours.relnamespace <> migrations.relnamespace"
)


def check(backend: PostgresBackend) -> list[CheckMessage]:
    """Returns an error if our tables are not in the schema of `django_migrations`. A server that is down passes."""
    if scopes.current.migrates_each_schema:
        return []
    try:
        ((schema,),) = rows_of(backend, _OTHER_SCHEMA)
    except psycopg.Error, ImproperlyConfigured, DRefError:  # other checks report these
        return []
    if schema is None:
        return []
    text = (
        f"{backend.params.setting} needs a KEY_PREFIX. Its tables are in the schema {schema}, but this site's "
        "migrations are recorded in another one, so it may share values and locks with another site."
    )
    # docs: `migrate`, `--deploy`: the `search_path` may lead to another site's tables, and there is no `KEY_PREFIX`
    return [Error(text, hint=conf.PREFIX_ADVICE, id="dref.E039")]
