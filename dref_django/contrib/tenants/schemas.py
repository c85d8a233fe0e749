"""What the packages with a schema for each tenant have in common: their settings list the apps of each schema."""

from functools import cached_property
from typing import Any

from django.apps import apps
from django.core.signals import setting_changed
lazy from django.db.models import Model

from dref_django.backends import scopes
from dref_django.exceptions import InvalidName


class SchemaScope(scopes.Scope):
    has_schemas = True
    how_to_enter = "schema_context()"
    listed_apps: dict[str, set[str]]
    """The labels of the apps of the public schema, and of each kind of tenant."""

    def __init__(self) -> None:
        setting_changed.connect(lambda **_: vars(self).clear(), weak=False)  # the cached properties

    @cached_property
    def _tenant_apps(self) -> set[str]:
        return {label for kind, labels in self.listed_apps.items() if kind != self.public for label in labels}

    @cached_property
    def shared_models(self) -> frozenset[str]:  # type: ignore[override]
        return frozenset(model._meta.label_lower for model in apps.get_models() if not self.has_own_rows(model))

    def has_own_rows(self, model: type[Model]) -> bool:
        return model._meta.app_label in self._tenant_apps

    def is_in_public(self, model: type[Model]) -> bool:
        return model._meta.app_label in self.listed_apps.get(self.public, ())

    def prefix_of(self, row: Any, *, is_key: bool = False) -> str:
        model = getattr(getattr(row, "_meta", None), "concrete_model", None)
        # An unmanaged model may stand for a table of the public schema.
        if model is None or not model._meta.managed or not self.has_own_rows(model):
            return ""
        if schema := self.active() or scopes.recorded_schema(row):
            return f"{schema}/"
        if not self.is_in_public(model):
            raise InvalidName(
                f"Each tenant has its own rows of {model._meta.label}, and it is not known which tenant is meant here. "
                f"Pass the row inside {self.how_to_enter}."
            )
        return ""


def labels_in(listed: list[str], router: Any) -> set[str]:
    return {label for label in apps.app_configs if router.app_in_list(label, listed)}
