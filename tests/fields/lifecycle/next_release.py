"""Models of a project's next release, on the tables and refs of today's."""

from django.db import models
from django.test.utils import isolate_apps

from dref_django.fields import DRefCounterField

OLD_DEFAULT = 3
NEW_DEFAULT = 7


def with_field(model, ref_class, **options):
    """Returns the model `Part` or `Product` with another field `ref`, and with `NEW_DEFAULT` in its column."""
    attributes = {field.name: field.clone() for field in model._meta.concrete_fields}
    attributes["column"] = models.IntegerField(default=NEW_DEFAULT)
    attributes["ref"] = ref_class(**options)
    attributes["Meta"] = type("Meta", (), {"db_table": model._meta.db_table, "app_label": "shop"})
    with isolate_apps("tests.fields.shop"):
        return type(model.__name__, (models.Model,), {"__module__": model.__module__, **attributes})


def with_new_default(model):
    return with_field(model, DRefCounterField, default=NEW_DEFAULT, missing=OLD_DEFAULT)
