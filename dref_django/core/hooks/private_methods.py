"""Raises ImproperlyConfigured at startup if Django lacks an undocumented method that we wrap, override or call.

Django would not call our wrapper of a method that it has renamed. A row would then be saved without its values, or a
transaction committed without its lock, and nothing would report it.
"""

from typing import Final

import django
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

METHODS: Final = {
    "django.core.handlers.base.BaseHandler": ["get_response_async", "resolve_request"],
    "django.db.backends.base.base.BaseDatabaseWrapper": [
        "close",
        "commit",
        "ensure_connection",
        "get_new_connection",
        "rollback",
        "run_and_clear_commit_hooks",
        "savepoint_commit",
        "savepoint_rollback",
        "validate_no_broken_transaction",
        "wrap_database_errors",
    ],
    "django.db.models.Model": ["_do_insert", "_do_update", "_is_pk_set", "_save_table", "save_base"],
    "django.db.models.QuerySet": ["_clone"],
    "django.db.models.options.Options": ["base_manager"],
    "django.db.models.deletion.Collector": ["can_fast_delete"],
    "django.db.models.sql.Query": ["count_active_tables", "get_compiler"],
    "django.db.models.sql.compiler.SQLCompiler": ["as_sql", "results_iter"],
    "django.db.models.sql.where.WhereNode": ["contains_over_clause"],
    "django.template.base.Variable": ["_resolve_lookup"],
}
"""The undocumented methods that we need, by class. tests/project/private_names.md says what each is used for."""


def verify() -> None:
    for path, names in METHODS.items():
        owner = import_string(path)
        for name in names:
            if not hasattr(owner, name):
                raise ImproperlyConfigured(
                    f"dref_django needs {path}.{name}, which Django {django.__version__} does not have. "
                    "Upgrade dref_django, or install an earlier version of Django."
                )
