"""django-import-export exports and imports a ref field's value with its type, without a widget from the project."""

from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

import pytest
from django.core.exceptions import ValidationError
from django.db import models
from django.test.utils import isolate_apps
from import_export.formats.base_formats import XLSX
from import_export.resources import modelresource_factory
from tablib import Dataset

from dref_django.fields import DRefField
from dref_django.testing import isolate
from tests.ecosystem.twins.models import CASES
from tests.inputs.shop import Carrier, Priority, Sale
from tests.support.forked import run

pytestmark = pytest.mark.django_db
VALUES = [
    (int, -5),
    (float, 1.5),
    (Decimal, Decimal("1.50")),
    (bool | None, False),
    (date, date(2030, 1, 2)),
    (time, time(3, 4, 5)),
    (datetime, datetime(2030, 1, 2, 3, 4, 5, tzinfo=UTC)),
    (timedelta, timedelta(days=1, seconds=5)),
    (str, "5"),
    (str | None, "null"),
    (UUID, UUID(int=5)),
    (bytes, b"\xff"),
    (Carrier, Carrier.UPS),
    (Priority, Priority.HIGH),
    (set[Carrier], {Carrier.UPS}),
    (list[date], [date(2030, 1, 2)]),
    (Sale, Sale(Decimal("1.50"), date(2030, 1, 2))),
    (int | str, "5"),
    *((None, value) for value in ({}, [], {"a": "é"}, {1: (2,)}, 0, True, "a", "5", "[urgent] call", '["a"]')),
]


@pytest.fixture(autouse=True)
def _own_values():
    with isolate():
        yield


def model_with(kind):
    with isolate_apps("tests.ecosystem.twins"):
        attributes = {"__module__": "tests.ecosystem.twins.models", "value": DRefField(type=kind)}
        return type("Exported", (models.Model,), attributes)


@pytest.mark.parametrize("file_format", ["csv", "xlsx"])
@pytest.mark.parametrize(("kind", "value"), VALUES, ids=str)
def test_value_survives_a_file(kind, value, file_format):
    model = model_with(kind)
    resource = modelresource_factory(model)()
    exported = Dataset(resource.export_resource(model(value=value)), headers=resource.get_export_headers())
    (cells,) = Dataset().load(exported.export(file_format), file_format).dict
    row = model()
    resource.import_instance(row, cells)
    assert (row.value.loaded, type(row.value.loaded)) == (value, type(value))


@pytest.mark.parametrize(("kind", "value"), [each for each in VALUES if each[0] is not timedelta], ids=str)
def test_value_survives_the_admins_workbook(kind, value):
    """The package's widget refuses a workbook's duration, also for a column."""
    model = model_with(kind)
    resource = modelresource_factory(model)()
    cells = resource.export_resource(model(value=value), force_native_type=True)
    file = XLSX().export_data(Dataset(cells, headers=resource.get_export_headers()))
    row = model()
    resource.import_instance(row, XLSX().create_dataset(file).dict[0])
    assert (row.value.loaded, type(row.value.loaded)) == (value, type(value))


@pytest.mark.parametrize("cell", ["NaN", "Infinity"])
def test_decimal_must_be_finite_as_in_a_column(cell):
    model = model_with(Decimal)
    with pytest.raises(ValidationError, match="decimal number"):
        modelresource_factory(model)().import_instance(model(), {"value": cell})


def test_import_updates_a_stored_dict():
    model = CASES["dict {}"][1]
    row = model.objects.create(value={"a": 1})
    resource = modelresource_factory(model)()
    exported = Dataset().load(resource.export().csv, "csv")
    row.value.set({"b": 2})
    resource.import_data(exported, raise_errors=True)
    assert row.value.get() == {"a": 1}


@pytest.mark.parametrize("cell", ["{'a': 1}", '["a"'])
def test_mistyped_json_is_an_invalid_row(cell):
    model = CASES["dict {}"][1]
    result = modelresource_factory(model)().import_data(Dataset([cell], headers=["value"]))
    assert list(result.invalid_rows[0].field_specific_errors) == ["value"]
    assert not model.objects.exists()


def test_number_in_a_cell_becomes_a_string():
    model = CASES['text ""'][1]
    modelresource_factory(model)().import_data(Dataset([12], headers=["value"]), raise_errors=True)
    assert model.objects.get().value.get() == "12"


WITHOUT_THE_APP = """
import sys
import django
from django.conf import settings

settings.configure(DREF_BACKEND="memory", INSTALLED_APPS=["dref_django"])
django.setup()
from django.db import models
from dref_django.fields import DRefField

class Order(models.Model):
    options = DRefField(default=dict)

    class Meta:
        app_label = "shop"

Order._meta.get_field("options").get_internal_type()
print("import_export" in sys.modules)
from import_export.resources import modelresource_factory
print(modelresource_factory(Order).fields["options"].clean({"options": "[1]"}) == [1])
"""


def test_package_is_not_imported_and_need_not_be_an_installed_app():
    finished = run(WITHOUT_THE_APP)
    assert finished.stdout.split() == ["False", "True"], finished.stderr
