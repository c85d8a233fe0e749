"""The refs that the demo's pages show."""

import time
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from functools import cache
from typing import Final

from django.core.validators import (
    DecimalValidator,
    MaxLengthValidator,
    MaxValueValidator,
    MinLengthValidator,
    MinValueValidator,
)

from dref_django import Counter, DRef, Flag, Limit, Log, track

from .models import Delivery, Item, Order, Product

ACTIVITIES: Final = 6
ARTICLES: Final = 8
MESSAGES: Final = 30  # that a page begins with
MESSAGE_SIZE: Final = 200  # characters
NODE_TTL: Final = 4.0  # seconds after its last word a process counts as gone


@dataclass(frozen=True)
class Message:
    by: str
    text: str
    at: str


@dataclass(frozen=True)
class Pulse:
    """What the leader says once a second. `at`: when, in seconds since 1970."""

    port: str = ""
    token: int = 0
    since: str = ""
    at: float = 0.0


@dataclass(frozen=True)
class Node:
    """What a process says of itself. `lag_ms`: from the leader's word to this process's ear."""

    pid: int
    role: str
    since: str
    lag_ms: float
    beat: int


@dataclass(frozen=True)
class Report:
    """The job that runs once at a time; while it runs, who runs it and how far it is (percent)."""

    by: str = ""
    progress: int = 0


@dataclass(frozen=True)
class Scheduled:
    """How often the schedule has run, and which process ran it last."""

    count: int = 0
    port: str = ""


@dataclass(frozen=True)
class Shipping:
    """How far the job is that ships the paid orders. `deadline`: for its next report, in seconds since 1970."""

    done: int = 0
    total: int = 0
    deadline: float = 0.0

    @property
    def is_running(self) -> bool:
        return time.time() < self.deadline

    @property
    def has_died(self) -> bool:
        return self.done < self.total and not self.is_running


class ShopSettings:
    """One form in the admin."""

    verbose_name = "The tea shop"

    slogan = DRef(
        "demo.settings.slogan", "Fresh leaves, sent today.", help_text="Shown at the top of the shop.", history=20
    )
    tasting_box = DRef(
        "demo.settings.tasting-box",
        Decimal("39.95"),
        label="Price of the tasting box",
        help_text="In euros.",
        validators=[MinValueValidator(1), MaxValueValidator(1000), DecimalValidator(None, decimal_places=2)],
        history=20,
    )
    sold_out = DRef[set[Item]](
        "demo.settings.sold-out",
        set,
        type=set[Item],
        validators=[MaxLengthValidator(len(Item) - 1, "At least one item must stay on sale.")],
    )
    customers = DRef[list[str]](
        "demo.settings.customers",
        ["Ada", "Bruno", "Chiara", "Dmitri", "Esi", "Farid", "Hiro", "Inés"],
        type=list[str],
        validators=[MinLengthValidator(1, "Enter at least one customer.")],
    )
    packing = DRef(
        "demo.settings.packing",
        timedelta(milliseconds=400),
        label="Time to pack a parcel",
        validators=[MinValueValidator(timedelta()), MaxValueValidator(timedelta(minutes=1))],
    )


# The shop.
track(Order, by=["product"], name="demo.shop.orders-changed")
track(Product, live=["stock"], name="demo.shop.products-changed")
track(Delivery, name="demo.shop.deliveries-changed")
shipping = DRef("demo.shop.shipping", default=Shipping())
has_readers = DRef("demo.shop.has-readers", default=False)

# The cluster.
page_views = Counter("demo.page-views")
clicks = Counter("demo.clicks")
maintenance = Flag("demo.maintenance", label="Closed for maintenance", help_text="Stops orders, and shows a banner.")
new_checkout = Flag("demo.new-checkout", label="New checkout", help_text="Try it on some visitors first.")
"""On for some visitors only; the slider on the page says for how many percent."""
activity = DRef[list[str]]("demo.activity", default=list, type=list[str])
chat = Log("demo.chat", type=Message, keep=1000)
pulse = DRef("demo.pulse", default=Pulse())
report = DRef("demo.report", default=Report())
tries = Limit("demo.tries", "10/10s")
scheduled = DRef("demo.scheduled", default=Scheduled())
truth = DRef[dict[str, str]]("demo.truth", default=dict, type=dict[str, str])
"""What the backend says of itself: its server, or the cluster that the processes are."""
articles_shown = DRef("demo.articles-shown", default=ARTICLES, history=50)
"""Up to how many rows the page of articles shows. For who runs the site: the admin changes it, and knows who did."""
step_down = DRef("demo.step-down", default=0)
"""The token of the leader that is asked to make room."""


@cache
def node_of(port: str) -> DRef[Node | None]:
    return DRef(f"demo.node.{port}", default=None, type=Node | None)
