"""A project with django-tenants: one schema per customer, each with its own rows and refs."""

from typing import Any

from django.db import connections, models


def namespace(model: type[models.Model], alias: str) -> str:
    """DREF_FIELD_NAMESPACE: keeps the refs of the tenants apart, as the schemas keep their rows."""
    connection: Any = connections[alias]
    return str(connection.schema_name)
