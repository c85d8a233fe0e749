"""Columns of django-fsm-2, django-model-utils, django-enum and django-timezone-field can be live."""

from tests.support.processes import run_python

PROGRAM = """
import asyncio
import django
from django.conf import settings
settings.configure(
    SECRET_KEY="only-for-tests",
    ALLOWED_HOSTS=["testserver"],
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "dref_django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": %r}},
    TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates"}],
    DREF_BACKEND="memory",
)
django.setup()
from django.core import checks
from django.db import connection, models
from django_enum import EnumField
from django_fsm import FSMField, transition
from model_utils import FieldTracker
from timezone_field import TimeZoneField
from dref_django import track
from tests.live.client import Client, Person
from tests.live.sources.columns.pages import render, run

Size = models.IntegerChoices("Size", "SMALL LARGE")

class Parcel(models.Model):
    state = FSMField(default="new", protected=True, choices=[("new", "Waiting"), ("sent", "Sent")])
    size = EnumField(Size, default=Size.SMALL)
    zone = TimeZoneField(default="America/New_York")
    weight = models.IntegerField(default=1)
    replaces = models.ForeignKey("self", models.SET_NULL, null=True)
    photo = models.FileField()
    tracker = FieldTracker()

    class Meta:
        app_label = "auth"

    @transition(state, "new", "sent")
    def send(self):
        self.size, self.zone, self.weight, self.replaces = Size.LARGE, "Asia/Tokyo", 2, self

with connection.schema_editor() as editor:
    editor.create_model(Parcel)
AFTER = {"state": "sent", "size": 2, "zone": "Asia/Tokyo", "weight": 2, "replaces_id": 1}
track(Parcel, live=[*AFTER, "photo"])
print([each.msg.split("'")[1] for each in checks.run_checks(tags=["dref"]) if each.id == "dref.E170"])
parcel = Parcel.objects.create()
cells = {name: render("{%% dref p." + name + " empty='none' %%}", p=parcel) for name in AFTER}
print(*(cell.text for cell in cells.values()), sep=", ")

async def main():
    async with Client(Person()) as client:
        await client.expect("hello")
        await client.watch(*(cell.key for cell in cells.values()))
        await client.until(cells["state"].key, "new")
        parcel.send()
        await run(parcel.save)
        for name, value in AFTER.items():
            await client.until(cells[name].key, value)

asyncio.run(main())
"""


def test_columns_show_their_labels_and_follow_a_transition(tmp_path):
    rejected, texts = run_python(PROGRAM % str(tmp_path / "db")).splitlines()
    assert rejected == "['photo']"
    assert texts == "Waiting, Small, America/New York, 1, none"
