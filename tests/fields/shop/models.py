"""Models with ref fields, of every kind that Django has."""

import uuid
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal

from django.core.validators import MinValueValidator
from django.db import models

from dref_django.fields import DRefCounterField, DRefField, DRefFlagField, DRefManager
from tests.inputs.shop import Carrier


@dataclass(frozen=True)
class Mood:
    happy: int = 0
    note: str = ""


class Author(models.Model):
    name = models.CharField(max_length=40)

    def __str__(self) -> str:
        return self.name


class Article(models.Model):
    title = models.CharField(max_length=200)
    author = models.ForeignKey(Author, models.CASCADE, null=True)
    views = DRefCounterField()
    stock = DRefCounterField(default=10)
    featured = DRefFlagField(default=False)
    reactions = DRefField[dict[str, int]](default=dict)
    mood = DRefField(default=Mood())
    label = DRefField(default="")
    score = DRefCounterField(mirror=True, default=1)
    hot = DRefFlagField(mirror=True)

    objects = DRefManager()

    def __str__(self) -> str:
        return self.title


class Pinned(Article):
    """The same rows."""

    class Meta:
        proxy = True


class Review(Article):
    """Another table; the refs of an article are the article's."""

    stars = DRefCounterField(default=3)


class Tracked(models.Model):
    hits = DRefCounterField(group="{model}.{pk}")
    last = DRefField[str](type=str, group="{model}.{pk}")

    class Meta:
        abstract = True


class Page(Tracked):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)

    def __str__(self) -> str:
        return str(self.pk)


class Topic(Tracked):
    slug = models.CharField(max_length=100, primary_key=True)
    followers = DRefCounterField(name="follow:{pk}")

    def __str__(self) -> str:
        return self.slug


class Seat(models.Model):
    pk = models.CompositePrimaryKey("hall", "number")
    hall = models.CharField(max_length=20)
    number = models.IntegerField()
    bookings = DRefCounterField()
    free = DRefFlagField(default=True)

    def __str__(self) -> str:
        return f"{self.hall} {self.number}"


class Ticket(models.Model):
    """Fields that validate."""

    title = models.CharField(max_length=40)
    state = DRefField(
        "Where it is", default="new", choices=[("new", "Just opened"), ("held", "Waiting"), ("done", "Closed")]
    )
    priority = DRefCounterField(validators=[MinValueValidator(0)])
    tags = DRefField[list[str]](default=list)

    def __str__(self) -> str:
        return self.title


class Magazine(models.Model):
    """Its readers and its note were columns in the last release."""

    title = models.CharField(max_length=40)
    readers = DRefCounterField()
    readers_before = models.PositiveIntegerField(default=0, db_column="readers", db_index=True)
    note = DRefField[str | None](type=str | None)
    note_before = models.CharField(max_length=40, null=True, db_column="note")  # noqa: DJ001 -- as it was

    def __str__(self) -> str:
        return self.title


class Twin(models.Model):
    """A ref field beside a column, to compare them. Its manager knows nothing of refs."""

    sku = models.CharField(max_length=20, unique=True)
    title = models.CharField(max_length=20, default="")
    column = models.IntegerField(default=3)
    ref = DRefCounterField(default=3)

    objects = models.Manager()

    class Meta:
        abstract = True

    def __str__(self) -> str:
        return self.sku


class Part(Twin):
    pass


class Product(Twin):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)


class Offer(models.Model):
    """Fields that have an input of Django's own."""

    price = DRefField(default=Decimal("50.00"))
    hold = DRefField(default=timedelta(hours=1))
    ends = DRefField(default=datetime(2030, 1, 1, tzinfo=UTC))
    carrier = DRefField(default=Carrier.DHL)
    title = DRefField(default="")
    remark = DRefField(default=None, type=str | None)
    begins = DRefField(default=None, type=datetime | None)
    mails = DRefField(default=list, type=list[str])
    carriers = DRefField(default=set, type=set[Carrier])
    deadlines = DRefField(default=dict, type=dict[str, datetime])

    def __str__(self) -> str:
        return str(self.pk)
