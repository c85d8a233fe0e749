"""What the packages with a schema for each tenant have in common: their settings list the apps of each schema."""

from functools import cached_property
from typing import Any, Final

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.db import connections
lazy from django.contrib.auth import get_user_model
lazy from django.db.models import Model, UUIDField

from dref_django.backends import scopes
from dref_django.exceptions import InvalidName
lazy from dref_django.fields import names

_IS_IN_SEVERAL_SCHEMAS: Final = "SELECT count(*) > 1 FROM pg_tables WHERE tablename = %s"


class SchemaScope(scopes.Scope):
    restricts_names = True
    migrates_each_schema = True
    how_to_enter = "schema_context()"
    namespace_advice = (
        'Set DREF_FIELD_NAMESPACE = "dref_django.fields.names.by_schema". The fields of tenants then show their '
        'defaults, so read the stored values first. With a single tenant, "dref_django.fields.names.by_database" keeps '
        "them."
    )
    needs_middleware = True
    qualifies_users = True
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

    def has_own_users(self) -> bool:
        return apps.is_installed("django.contrib.auth") and self.has_own_rows(get_user_model())

    def of_request(self, request: object) -> Any:
        return getattr(request, "tenant", None)

    def has_repeating_keys(self, model: type[Model]) -> bool:
        """Whether each tenant has its own rows of the model, with keys that can repeat."""
        parts = names.key_fields(model)
        if not model._meta.managed or any(isinstance(part, UUIDField) for part in parts):
            return False
        return self.has_own_rows(model) and self.has_own_rows(parts[0].model)

    def default_namespace(self) -> scopes.Namespace:
        return self._by_database_outside_tenants

    def _by_database_outside_tenants(self, model: type[Model], alias: str) -> str:
        if self.has_repeating_keys(model) and self.active():  # workers don't run the check E125
            text = f"All tenants would share the ref fields of {model._meta.label}. {self.namespace_advice}"
            raise ImproperlyConfigured(text)
        return names.by_database(model, alias)

    def check_field(self, field: Any) -> list[Any]:
        if getattr(settings, names.SETTING, None) is not None:
            return []
        text = f"All tenants would share the values of {field}, because {names.SETTING} is not set."
        # docs: tenants would share their ref fields, because `DREF_FIELD_NAMESPACE` is not set
        return [checks.Error(text, hint=self.namespace_advice, obj=field.owner, id="dref.E125")]

    def why_hidden(self, model: type[Model], alias: str) -> str:
        if names.namespace(model, alias).removesuffix(names.NAMESPACE_END) == names.by_database(model, alias):
            with connections[alias].cursor() as cursor:
                cursor.execute(_IS_IN_SEVERAL_SCHEMAS, [model._meta.db_table])
                if cursor.fetchone()[0]:
                    return f"the rows may be in another tenant's schema, because {names.SETTING} does not name a tenant"
        return ""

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
