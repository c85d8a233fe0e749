"""Types that a shop keeps its settings in."""

import enum
from dataclasses import dataclass, field
from datetime import date, timedelta
from decimal import Decimal
from typing import NamedTuple, NotRequired, TypedDict

import msgspec
from django.db import models


class Carrier(models.TextChoices):
    DHL = "dhl", "DHL Express"
    UPS = "ups", "United Parcel"


class Priority(enum.IntEnum):
    LOW = 1
    HIGH = 2


@dataclass(frozen=True)
class Sale:
    price: Decimal = Decimal("50.00")
    until: date | None = None


@dataclass
class Site:
    open: bool = True
    max_items: int = field(default=20, metadata={"label": "Items in a cart", "help_text": "Per customer"})
    sale: Sale = Sale()
    tags: list[str] = field(default_factory=list)

    def __post_init__(self):
        if self.max_items < 0:
            raise ValueError("max_items cannot be negative")


class Contact(TypedDict):
    mail: str
    floor: NotRequired[int]


class Location(NamedTuple):
    x: float
    y: float = 0.0


class Shipping(msgspec.Struct, rename="camel", tag=True):
    free_from: Decimal
    takes: timedelta = timedelta(days=1)
