"""The tenants of django-tenants. It keeps the active one on a thread's database connection.

An event loop or another thread has a connection of its own, on the public schema, so all tenants would share their refs
there. The namespace function is then asked again, in the schema that the row or ref came from.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import cached_property
from importlib import import_module
from typing import Any, Final

from django.apps import apps
from django.conf import settings
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.models import Model

from dref_django.backends.flows import is_in_loop
from dref_django.backends.scopes import Namespace
from dref_django.core.errors.caught_errors import raise_if_fatal
from dref_django.exceptions import InvalidName
lazy from dref_django.fields.databases.aliases import naming_alias
lazy from dref_django.live.access.sync_calls import in_thread
lazy from dref_django.live.sources.columns import schema_now

from . import async_tenant
from .schemas import SchemaScope, labels_in

_ANY_TENANT: Final = "dref_any_tenant"
"""A schema that does not exist. It shows whether a namespace function tells tenants apart."""


class _Schema(str):
    """The name of a schema. It carries the tenant, because a namespace function may read `connection.tenant`."""

    __slots__ = ("tenant",)
    tenant: Any

    def __reduce__(self) -> Any:
        """Pickles as a plain string, so that a cached row holds no tenant."""
        return str, (str(self),)

    def __deepcopy__(self, memo: dict[int, Any]) -> _Schema:
        return self


def _schema_of(tenant: Any) -> str:
    if tenant is None:
        return ""
    schema = _Schema(tenant.schema_name)
    schema.tenant = tenant
    return schema


def _of_connection(alias: str) -> str:
    return _schema_of(getattr(connections[alias], "tenant", None))


class DjangoTenants(SchemaScope):
    tables_advice = " Under django-tenants, the app must be in SHARED_APPS; docs/guide/tenants.md has the steps."
    records_users = True

    @cached_property
    def database(self) -> str:  # type: ignore[override]
        return getattr(settings, "TENANT_DB_ALIAS", DEFAULT_DB_ALIAS)

    @cached_property
    def public(self) -> str:  # type: ignore[override]
        return getattr(settings, "PUBLIC_SCHEMA_NAME", "public")

    @cached_property
    def _has_namespaces(self) -> bool:
        return self.records_origins()

    @property
    def router_advice(self) -> str:  # type: ignore[override]
        has_types = getattr(settings, "HAS_MULTI_TYPE_TENANTS", False)
        return "schema_context() does not set the tenant's type. Use tenant_context()." if has_types else ""

    @property
    def model(self) -> Any:
        return apps.get_model(settings.TENANT_MODEL)  # type: ignore[misc]

    @cached_property
    def listed_apps(self) -> dict[str, set[str]]:  # type: ignore[override]
        given: Any = settings
        router = import_module("django_tenants.routers").TenantSyncRouter()
        if getattr(settings, "HAS_MULTI_TYPE_TENANTS", False):
            return {kind: labels_in(options["APPS"], router) for kind, options in given.TENANT_TYPES.items()}
        return {self.public: labels_in(given.SHARED_APPS, router), "": labels_in(given.TENANT_APPS, router)}

    def active(self) -> str:
        schema = getattr(connections[self.database], "schema_name", self.public)
        if schema == self.public and (found := async_tenant.find(self.database)).is_certain:
            schema = getattr(found.tenant, "schema_name", self.public)
        return "" if schema == self.public else str(schema)

    def schemas(self) -> set[str]:
        return set(self.model._base_manager.values_list("schema_name", flat=True)) - {self.public}

    def stored_schema(self, schema: str) -> str:
        """Returns the schema with its tenant from the database, or as it is if no tenant has it."""
        return _schema_of(self.model._base_manager.filter(schema_name=schema).first()) or schema

    def namespace_of(self, model: type[Model], alias: str) -> str:
        schema = getattr(connections[alias], "schema_name", None)
        if schema is None or not self.has_own_rows(model):
            return ""
        return str(schema) if alias == self.database else f"{alias}:{schema}"

    def namespaces(self, namespace: Namespace, model: type[Model]) -> set[str]:
        schemas = self.schemas() if self.records_origins() and self.has_own_rows(model) else ()
        return {self.ask_in(schema, namespace, model, self.database) for schema in schemas}

    def check_field(self, field: Any) -> list[Any]:
        return super().check_field(field) if self.has_repeating_keys(field.owner) else []

    def referring(self, model: type[Model], target: type[Model], alias: str) -> tuple[list[str], bool]:
        if alias != self.database:
            return super().referring(model, target, alias)
        if self.has_own_rows(model) and not self.has_own_rows(target):  # all schemas may refer to a shared row
            return [self.public, *sorted(self.schemas())], False
        return [], not self.has_own_rows(model)

    async def of_queries(self, alias: str) -> str:
        return await in_thread(schema_now, alias)  # there the connection is in the visitor's schema

    def records_origins(self) -> bool:
        return getattr(settings, "DREF_FIELD_NAMESPACE", None) is not None

    def prefix_of(self, row: Any, *, is_key: bool = False) -> str:
        if is_key and isinstance(row, self.model):
            return f"{row.schema_name}/"
        alias = getattr(getattr(row, "_state", None), "db", None) or self.database
        return super().prefix_of(row) if hasattr(connections[alias], "schema_name") else ""

    def serving(self, tenant: Any) -> AbstractContextManager[Any]:
        return nullcontext() if tenant is None else import_module("django_tenants.utils").tenant_context(tenant)

    def record(self, row: Any, alias: str) -> None:
        # Not for shared models: a tenant's row would keep the previous tenant alive. A shared app can declare a proxy.
        if self._has_namespaces and any(map(self.has_own_rows, (row._meta.model, *row._meta.all_parents))):
            row._state.ref_schema = _of_connection(alias)

    def record_active(self, instance: Any, **_: object) -> None:
        """Records the tenant in which an instance is made or saved, unless its ref fields have just done that."""
        state = vars(instance._state)
        state.pop("ref_tenant", None)
        if not isinstance(state.get("ref_schema"), _Schema):
            schema = getattr(connections[self.database], "schema_name", "")
            state["ref_schema"] = "" if schema == self.public else schema

    def origin_of(self, row: Any) -> str:
        state = row._state
        is_stored = not state.adding or hasattr(state, "ref_model")  # else `record_active()` has seen it being made
        return getattr(state, "ref_schema", "") if is_stored and self._has_namespaces else ""

    def _is_tenant(self, schema: str) -> bool:
        return schema not in ("", self.public)

    def of_caller(self, alias: str) -> str:
        schema = _of_connection(alias)
        if not self._is_tenant(schema) and (found := async_tenant.find(alias)).is_certain:
            schema = _schema_of(found.tenant)
        return schema if self._is_tenant(schema) else ""

    def ask(self, namespace: Namespace, model: type[Model], alias: str, origin: str) -> str:
        alias = naming_alias(model, alias)
        answer = namespace(model, alias)
        active = getattr(connections[alias], "schema_name", origin)
        if active == origin or not self.has_own_rows(model):
            return answer

        if self._is_tenant(active):
            if origin:
                self.refuse_other(namespace, model, alias, origin)
            return answer

        caller = self.of_caller(alias)
        if origin in ("", caller):  # unlike the schema of an unpickled row, the caller's carries its tenant
            origin = caller
        if origin:
            return self.ask_in(origin, namespace, model, alias)
        may_mean_tenant = not self.is_in_public(model) or self._is_tenant(_schema_of(async_tenant.find(alias).tenant))
        if may_mean_tenant and self.differs_in_tenants(namespace, model, alias):
            raise InvalidName(
                f"Each tenant has its own rows of {model._meta.label}, and it is not known which tenant is meant here. "
                "Use the ref field of a row that was loaded in the tenant, or call at() inside schema_context(). "
                'See "Under django-tenants" in docs/reference/fields.md.'
            )
        return answer

    def refuse_other(self, namespace: Namespace, model: type[Model], alias: str, origin: str) -> None:
        alias = naming_alias(model, alias)
        active = getattr(connections[alias], "schema_name", origin)
        if active == origin or not self._is_tenant(active) or not self.has_own_rows(model):
            return
        if self.ask_in(origin, namespace, model, alias) == namespace(model, alias):
            return
        text = f"This {model._meta.label} is from the schema {origin!r}, but {active!r} is active"
        if is_in_loop():  # the tasks of an event loop can share a connection, so another request may have entered it
            raise InvalidName(
                f"{text} on the event loop. Don't await inside schema_context() or tenant_context(), because they also "
                "apply to other tasks."
            )
        raise InvalidName(f"{text}. Use its ref fields in its own tenant, or load the row again in this one.")

    def differs_in_tenants(self, namespace: Namespace, model: type[Model], alias: str) -> bool:
        """Whether `namespace` gives the model's rows other names in a tenant than in the public schema."""
        try:
            in_tenant = self.ask_in(_ANY_TENANT, namespace, model, alias)
            return in_tenant != self.ask_in(self.public, namespace, model, alias)
        except Exception as error:  # the function has looked that tenant up
            raise_if_fatal(error)
            return True

    def ask_in(self, schema: str, namespace: Namespace, model: type[Model], alias: str) -> str:
        with self.entered(schema, alias):
            return namespace(model, alias)

    @contextmanager
    def entered(self, schema: str | None, alias: str) -> Iterator[None]:
        # `schema_context()` would clear the process's cache of content types, and leave a second database in the tenant
        # of the first.
        connection: Any = connections[alias]
        if not schema or not hasattr(connection, "tenant"):
            yield
            return
        tenant = getattr(schema, "tenant", None)
        if tenant is None:
            tenant = import_module("django_tenants.postgresql_backend.base").FakeTenant(schema)
        before = connection.tenant, connection.schema_name
        try:
            _switch(connection, tenant, str(schema))
            yield
        finally:
            _switch(connection, *before)


def _switch(connection: Any, tenant: Any, schema: str) -> None:
    connection.tenant = tenant
    connection.schema_name = schema
    connection.search_path_set_schemas = None  # the next query must set its search path


tenants: Final = DjangoTenants()
