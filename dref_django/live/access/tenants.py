"""Runs the queries for a page in the schema of its tenant, in a project that uses django-tenants."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from contextvars import ContextVar
from importlib import import_module
from typing import Any, Final

from django.apps import apps

current: Final[ContextVar[Any]] = ContextVar("dref_django.tenant", default=None)
"""The tenant of the page that this task serves; None if it has none."""


def tenant_of(request: object) -> Any:
    return getattr(request, "tenant", None) if apps.is_installed("django_tenants") else None


def schema_of(tenant: Any) -> str:
    return "" if tenant is None else str(tenant.schema_name)


def entered(tenant: Any) -> AbstractContextManager[Any]:
    """Inside, this thread's connection uses the tenant's schema. For None it stays as it is."""
    return nullcontext() if tenant is None else import_module("django_tenants.utils").tenant_context(tenant)


def restored() -> AbstractContextManager[Any]:
    """For code that chooses a schema and leaves it so, as the middleware does. All pages share one connection."""
    if not apps.is_installed("django_tenants"):
        return nullcontext()
    utils = import_module("django_tenants.utils")
    restoring: AbstractContextManager[Any] = utils.schema_context(utils.get_public_schema_name())
    return restoring
