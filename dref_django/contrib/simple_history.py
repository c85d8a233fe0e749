"""Names the way out where django-simple-history puts a ref field into a query."""

from typing import Any

lazy from dref_django.fields.definitions import DRefField


def advice_for_query(field: DRefField[Any]) -> str:
    """Returns what to add to the error of a query that names this field. It is "" unless the model has a history."""
    if hasattr(field.owner, "instance_type") and hasattr(field.owner, "tracked_fields"):
        return " Instead of django-simple-history's most_recent(), call history.latest().instance."
    if hasattr(field.model._meta, "simple_history_manager_attribute") and field.editable:
        return (
            " django-simple-history's bulk_create_with_history() filters by it with ignore_conflicts=True, and on "
            "MySQL. Outside atomic(), it has then inserted the rows without their history. Declare the field with "
            "editable=False, or call bulk_create(), load the new rows, and pass them to history.bulk_history_create()."
        )
    return ""
