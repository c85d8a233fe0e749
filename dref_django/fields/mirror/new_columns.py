"""Prints a note after `migrate` has added a mirrored column to an existing table: the column is not filled yet."""

import sys
from collections.abc import Sequence
from typing import Any, TextIO

from django.db import DEFAULT_DB_ALIAS, router
lazy from django.apps import AppConfig
lazy from django.db.migrations import Migration

from dref_django.backends import settings as conf
from dref_django.fields.registry import ref_fields


def after_migrate(
    app_config: AppConfig,
    verbosity: int = 1,
    using: str = DEFAULT_DB_ALIAS,
    plan: Sequence[tuple[Migration, bool]] | None = None,
    stdout: TextIO | None = None,
    **_: Any,
) -> None:
    """Prints a note about new mirrored columns on `post_migrate`. Filling them would delay the deployment."""
    if not plan or not verbosity or conf.is_test_run():
        return
    added = _added_columns(app_config.label, plan)
    for model in app_config.get_models():
        for field in ref_fields(model):
            if field.columns is None or (model._meta.model_name, field.columns.value.name) not in added:
                continue
            if router.allow_migrate_model(using, model):
                (stdout or sys.stdout).write(
                    f"Filters and sorting by {field} see the default in existing rows until a web process or "
                    "`manage.py dref mirror --once` has filled its new column.\n"
                )


def _added_columns(app_label: str, plan: Sequence[tuple[Migration, bool]]) -> set[tuple[str, str]]:
    """Returns the model's and the field's name for each column that the plan adds to a table that existed before."""
    from django.db.migrations import AddField, CreateModel  # slow to import, and only `migrate` needs it

    operations: list[Any] = []
    for migration, is_backwards in plan:
        if migration.app_label == app_label and not is_backwards:
            for operation in migration.operations:
                operations += getattr(operation, "state_operations", [operation])  # SeparateDatabaseAndState, RunSQL

    created = {each.name_lower for each in operations if isinstance(each, CreateModel)}
    added = {(each.model_name_lower, each.name) for each in operations if isinstance(each, AddField)}
    return {(model, name) for model, name in added if model not in created}
