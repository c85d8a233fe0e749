"""An edit form treats each type of ref field as it treats a column, apart from the four differences below."""

from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from itertools import product
from uuid import UUID

import pytest
from django.db import IntegrityError, models
from django.forms import model_to_dict, modelform_factory
from django.test.utils import isolate_apps

from dref_django.fields import DRefCounterField, DRefField, DRefFlagField
from tests.fields.submitted import untouched

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("memory")]

Size = models.TextChoices("Size", "S M L XL")
LETTERS = [(letter, letter) for letter in "abcd"]
NUMBERS = [(number, str(number)) for number in range(4)]
LISTS = [[], ["a"], ["b"], ["c"]]
DICTS = [{}, {"a": 1}, {"a": 2}, {"a": 3}]

CharField = partial(models.CharField, max_length=20)  # MySQL needs a length
KINDS = {
    "counter": (models.BigIntegerField, DRefCounterField, range(4)),
    "flag": (models.BooleanField, DRefFlagField, [False, True, False, False]),
    "text": (CharField, DRefField, "abcd"),
    "optional text": (partial(CharField, null=True), partial(DRefField, type=str | None), [None, *"bcd"]),
    "integer": (models.IntegerField, DRefField, range(4)),
    "optional integer": (partial(models.IntegerField, null=True), partial(DRefField, type=int | None), range(4)),
    "float": (models.FloatField, DRefField, [0.5, 1.5, 2.5, 3.5]),
    "decimal": (partial(models.DecimalField, max_digits=5, decimal_places=2), DRefField, [*map(Decimal, range(4))]),
    "date": (models.DateField, DRefField, [date(2030, 1, n + 1) for n in range(4)]),
    "time": (models.TimeField, DRefField, [time(n) for n in range(4)]),
    "datetime": (models.DateTimeField, DRefField, [datetime(2030, 1, 1, n, tzinfo=UTC) for n in range(4)]),
    "duration": (models.DurationField, DRefField, [timedelta(days=n) for n in range(4)]),
    "uuid": (models.UUIDField, DRefField, [UUID(int=n) for n in range(4)]),
    "choice": (partial(CharField, choices=LETTERS), partial(DRefField, choices=LETTERS), "abcd"),
    "number choice": (partial(models.IntegerField, choices=NUMBERS), partial(DRefField, choices=NUMBERS), range(4)),
    "enum": (partial(CharField, choices=Size), DRefField, list(Size)),
    "list": (models.JSONField, DRefField, LISTS),
    "list of strings": (models.JSONField, partial(DRefField, type=list[str]), LISTS),
    "dict": (models.JSONField, DRefField, DICTS),
    "typed dict": (models.JSONField, partial(DRefField, type=dict[str, int]), DICTS),
}
"""By name: a column, a ref field, and the default, the shown, the entered and somebody else's value."""
ACTIONS = ["untouched", "edited", "omitted", "emptied", "disabled"]
REJECTED = "rejected"
CONFLICT = "conflict"

# These four differences are intended:
# 1. A field whose type has an empty input, such as a string, behaves as if it had `blank=True`.
NEVER_REQUIRED = ("text", "optional text", "optional integer", "list of strings")
# 2. With `blank=True`, the ref's type decides what an emptied input means. A list or dict without `type=` accepts None.
EMPTIED = {"list": None, "dict": None, "list of strings": [], "enum": REJECTED}


def intended(kind, action, is_changed, is_optional, of_column):
    """Returns the outcome for a ref field, given that for a column."""
    *_, theirs = KINDS[kind][2]
    outcome = of_column
    if action == "emptied" and is_optional:
        outcome = EMPTIED.get(kind, of_column)
    # 3. An untouched input doesn't undo somebody else's change.
    if is_changed and action == "untouched":
        return theirs
    # 4. Nor does an edit. A browser omits a checkbox that the user has cleared.
    is_edit = action in ("edited", "emptied") or (kind, action) == ("flag", "omitted")
    if is_changed and is_edit and outcome not in (REJECTED, theirs):
        return CONFLICT
    return outcome


def submit(model, kind, action, is_changed):
    """Shows and submits a row's form. Returns the value that is then stored, or why the form was not saved."""
    _, shown, entered, theirs = KINDS[kind][2]
    rows = model.objects.filter(pk=model.objects.create(value=shown).pk)
    form_class = modelform_factory(model, fields=["value"])
    form_class.base_fields["value"].disabled = action == "disabled"
    data = untouched(form_class(instance=rows.get()))
    if action != "untouched":
        del data["value"]
    if action == "edited":
        data["value"] = untouched(form_class(initial={"value": entered})).get("value", "")
    if action == "emptied":
        data["value"] = ""
    if is_changed:
        other = rows.get()
        other.value = theirs
        other.save()
    form = form_class(data, instance=rows.get())
    if not form.is_valid():
        return CONFLICT if form.has_error("value", "conflict") else REJECTED
    try:
        form.save()
    except IntegrityError, ValueError:  # a column rejects an empty value only now
        if isinstance(model._meta.get_field("value"), DRefField):
            raise
        return REJECTED
    return model_to_dict(rows.get())["value"]


@pytest.fixture
def model_with(create_table):
    def make(name, field):
        model = type(name, (models.Model,), {"__module__": "tests.fields.shop.models", "value": field})
        create_table(model, "default")
        return model

    with isolate_apps("tests.fields.shop"):
        yield make


@pytest.mark.parametrize("blank", [True, False])
@pytest.mark.parametrize("kind", KINDS)
def test_form_saves_what_it_would_save_in_a_column(kind, blank, model_with):
    column, ref_field, (default, *_) = KINDS[kind]
    is_optional = blank or kind in NEVER_REQUIRED
    with_column = model_with("WithColumn", column(default=default, blank=is_optional))
    with_ref = model_with("WithRef", ref_field(default=default, blank=blank))
    cells = list(product(ACTIONS, [False, True]))
    found = {cell: submit(with_ref, kind, *cell) for cell in cells}
    assert found == {cell: intended(kind, *cell, is_optional, submit(with_column, kind, *cell)) for cell in cells}
