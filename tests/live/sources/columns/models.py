"""Rows with every kind of column. They have a registry of their own, and the fixture `database` makes their tables."""

import uuid

from django.apps.registry import Apps
from django.db import models
from django.db.models import F
from django.db.models.query_utils import DeferredAttribute
from django.utils.translation import gettext_lazy


class Row(models.Model):
    class Meta:
        abstract = True
        app_label = "desk"
        apps = Apps()

    def __str__(self):
        return str(self.pk)


class InEuros(DeferredAttribute):
    def __get__(self, instance, cls=None):
        return self if instance is None else f"€{super().__get__(instance, cls)}"

    def __set__(self, instance, value):
        instance.__dict__[self.field.attname] = value


class MoneyField(models.IntegerField):
    descriptor_class = InEuros

    def pre_save(self, instance, add):
        return instance.__dict__[self.attname]


class NeedsARequest(models.Manager):
    def get_queryset(self):
        raise LookupError("no request")


class Agent(Row):
    name = models.CharField(max_length=40, default="Ann")


class Badge(Row):
    name = models.CharField(max_length=40, default="Gold")
    agent = models.OneToOneField(Agent, models.DO_NOTHING)


class Ticket(Row):
    title = models.CharField(max_length=200, default="Printer")
    status = models.CharField(max_length=9, default="new", choices=[("new", "Waiting"), ("yes", gettext_lazy("Yes"))])
    stock = models.IntegerField(default=50)
    total = models.DecimalField(max_digits=12, decimal_places=3, default=0)
    is_open = models.BooleanField(default=True)
    due = models.DateTimeField(null=True)
    spent = models.DurationField(null=True)
    extra = models.JSONField(null=True)
    note = models.CharField(max_length=40, null=True)  # noqa: DJ001
    double = models.GeneratedField(expression=F("stock") * 2, output_field=models.IntegerField(), db_persist=True)
    level = models.GeneratedField(
        expression=F("stock") * 1, output_field=models.IntegerField(), db_persist=True, choices=[(0, "Sold out")]
    )
    price = MoneyField(default=5)
    agent = models.ForeignKey(Agent, models.CASCADE, null=True)

    of_the_request = NeedsARequest()
    objects = models.Manager()

    @property
    def summary(self):
        return self.title


class OpenTicket(Ticket):
    class Meta(Row.Meta):
        proxy = True


class Incident(Ticket):
    severity = models.IntegerField(default=1)

    class Meta(Row.Meta):
        pass


class Page(Row):
    path = models.CharField(primary_key=True, max_length=700)
    hits = models.IntegerField(default=0)


class Export(Row):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    hits = models.IntegerField(default=0)


class Seat(Row):
    pk = models.CompositePrimaryKey("line", "number")
    line = models.CharField(max_length=9)
    number = models.IntegerField()
    hits = models.IntegerField(default=0)


TABLES = [Agent, Ticket, Incident, Page, Export, Seat]
LIVE = ["status", "stock", "total", "is_open", "due", "spent", "extra", "note", "double"]
