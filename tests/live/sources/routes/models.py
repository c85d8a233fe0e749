"""An auction with every kind of key. Its models have a registry of their own, and `conftest.py` makes their tables."""

from decimal import Decimal

from django.apps.registry import Apps
from django.db import models
from django.db.migrations.state import AppConfigStub

from dref_django import DRef
from dref_django.fields import DRefCounterField, DRefField, DRefFlagField

REGISTRY = Apps([AppConfigStub("auction")])


class Row(models.Model):
    class Meta:
        abstract = True
        app_label = "auction"
        apps = REGISTRY

    def __str__(self):
        return str(self.pk)


class Team(Row):
    name = models.CharField(max_length=40, unique=True)


class Bidder(Row):
    name = models.CharField(max_length=40)
    email = models.CharField(max_length=40, default="")
    limit = models.IntegerField(default=100)
    is_dealer = models.BooleanField(default=False)
    extra = models.JSONField(default=dict)
    team = models.ForeignKey(Team, models.SET_NULL, null=True, to_field="name")
    wins = DRefCounterField()
    credit = DRefField(default=Decimal("1.50"))
    is_away = DRefFlagField()

    @property
    def inbox(self):
        return DRef(f"test.inbox.{self.pk}", 0)


class Card(Row):
    holder = models.OneToOneField(Bidder, models.CASCADE)
    colour = models.CharField(max_length=40)

    @property
    def uses(self):
        return DRef(f"test.uses.{self.pk}", 4)


class Dealer(Bidder):
    licence = models.CharField(max_length=40, default="A1")

    class Meta(Row.Meta):
        pass


class Lot(Row):
    price = models.IntegerField(default=10)
    leader = models.ForeignKey(Bidder, models.SET_NULL, null=True, related_name="lots")


class RareLot(Lot):
    class Meta(Row.Meta):
        pass


TABLES = [Team, Bidder, Card, Dealer, Lot, RareLot]
