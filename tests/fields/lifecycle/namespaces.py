"""Functions for `DREF_FIELD_NAMESPACE`."""

from contextvars import ContextVar

tenant = ContextVar("tenant")


def shared(model, alias):
    """Two databases share their names."""
    return "" if alias in ("default", "pg") else alias


def of_tenant(model, alias):
    """Raises LookupError if no tenant is active."""
    return tenant.get()
