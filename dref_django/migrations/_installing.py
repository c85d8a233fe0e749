"""Creates the PostgreSQL backend's tables before our migrations do, if `migrate` itself needs them.

Django orders independent apps by name, so a project's data migration may run before ours. The checks of a column that
becomes a ref field run before all migrations, and so does the lock of `dref run`.
"""

from contextlib import suppress

from django.core.exceptions import ImproperlyConfigured
from django.db import connections, migrations, router
from django.db.migrations.recorder import MigrationRecorder

from dref_django.backends import settings as conf
from dref_django.core.hooks.migration_steps import Plan, append_step, runs_own_code
from dref_django.core.parsing import bare

from ._repair import APP, make_early, make_for_lock


def prepare_plan(plan: Plan, alias: str) -> None:
    """Creates a backend's tables if it uses this database, now or during a plan that applies our first migration."""
    if not _backends_in(alias):
        return
    connection = connections[alias]
    ordered = [migration for migration, _ in plan]
    planned = {key for each in ordered for key in [(each.app_label, each.name), *each.replaces] if key[0] == APP}
    if MigrationRecorder(connection).applied_migrations():
        make_early(connection, planned)
        return

    # A new database gets the tables as late as possible: its first migrations may create the schema or run GRANT.
    previous = None
    for migration in ordered:
        if migration.app_label == APP:
            return
        if _may_use_backend(migration):
            break
        previous = migration
    if previous is None:
        make_early(connection, planned)
    else:  # not at the start of the next migration, whose transaction would hide the tables from the backend
        append_step(previous, lambda _: make_early(connection, planned))


def prepare_lock(using: str) -> None:
    """Creates the tables of a PostgreSQL backend, unless inside `atomic()`, so that a lock can surround `migrate`."""
    alias = _database_of(using)
    if alias is None or alias not in connections:  # the backend reports wrong settings
        return
    connection = connections[alias]
    if connection.vendor != "postgresql" or connection.in_atomic_block:  # the backend would not see new tables
        return
    try:
        make_for_lock(connection)
    finally:
        connection.close()


def index_changes(alias: str) -> str:
    """Builds the index for the flusher, if a backend in this database has mirrored fields. Returns why it could not."""
    from dref_django.monitoring.ref_fields import has_mirrors

    # Where each schema is migrated in turn, the router rules out a further attempt for each.
    if conf.is_test_run() or not router.allow_migrate(alias, APP) or not any(map(has_mirrors, _backends_in(alias))):
        return ""
    from dref_django.backends.postgres import change_index  # other sites may lack psycopg 3

    return change_index.build(connections[alias])


def _database_of(using: str) -> str | None:
    """Returns the alias in DATABASES that holds this backend's tables, or None. Does not load the backend."""
    configuration = conf.configuration_in_use(using)
    if configuration.path != conf.SHORT_NAMES["postgres"]:
        return None
    return bare(str(configuration.params.options.get("DATABASE_ALIAS", "default")))


def _backends_in(alias: str) -> list[str]:
    found = []
    with suppress(ImproperlyConfigured):  # the system checks report it
        for using in conf.aliases():
            if _database_of(using) == alias:
                found.append(using)  # noqa: PERF401 - an error keeps those that came before it
    return found


def _may_use_backend(migration: migrations.Migration) -> bool:
    if type(migration).__module__.startswith("django."):
        return False
    nested = [inner for each in migration.operations for inner in getattr(each, "database_operations", [each])]
    return any(runs_own_code(each) or type(each).__module__ == "dref_django.fields.operations" for each in nested)
