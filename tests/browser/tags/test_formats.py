"""Values look as Django prints them: in the server's HTML, and in the browser after a change."""

import enum
import html
import json
import re
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest
from django.conf import global_settings
from django.db import models
from django.utils.formats import reset_format_cache
from django.utils.translation import gettext_lazy

from dref_django import DRef
from tests.support.live_site import live_site

NUMBERS = [
    *(0, -1234567, 2**60, 2.0, -0.0, 1234567.891, 0.1 + 0.2, 1e-7, 1.5e16, 1e22, -2.5e300, 5e-324),
    *map(Decimal, ["12347.60", "-0.05", "1000", "1E+3", "0E-8", "0E+3", "1.20E-7", "9007199254740993.10", "1.5E+250"]),
]
MOMENTS = [
    *(date(2026, 12, 31), date(2027, 1, 1), date(2024, 2, 22), date(987, 9, 3), date(2024, 12, 30), date(2026, 5, 11)),
    *(time(0), time(12), time(9, 5, 7, 120), time(23, tzinfo=UTC)),
    datetime(2026, 12, 31, 23, 30, tzinfo=UTC),
    datetime(2026, 7, 4, 10, 0, 1, 999999, tzinfo=UTC),
    datetime(2026, 10, 25, 1, 30, tzinfo=UTC),  # in Berlin this hour comes twice
    datetime(2026, 3, 29, 1, 0, tzinfo=UTC),  # and the hour before this one is skipped
    datetime(2026, 3, 1, 0, 15, tzinfo=timezone(-timedelta(hours=3, minutes=30))),
    datetime(2026, 8, 2, 12, tzinfo=ZoneInfo("Asia/Tokyo")),
    datetime(2026, 6, 13, 18, 45),  # noqa: DTZ001
]
DURATIONS = [timedelta(seconds=each) for each in (0, 7200, 86400, 200_000.25, -1, -0.5, -200_000)] + [timedelta.max]
TEXTS = ["1234.50", "2026-12-31", "PT5S", "007"]
VALUES = [*NUMBERS, *MOMENTS, *DURATIONS, *TEXTS]
AROUND = [
    "@",
    "{% language 'de' %}{% timezone 'Europe/Berlin' %}@{% endtimezone %}{% endlanguage %}",
    "{% language 'hi' %}{% timezone 'Asia/Kathmandu' %}@{% endtimezone %}{% endlanguage %}",
    "{% timezone 'Europe/Berlin' %}@{% endtimezone %}",
    "{% timezone fixed %}@{% endtimezone %}",
    "{% language 'de' %}{% localize off %}@{% endlocalize %}{% endlanguage %}",
    "{% language 'fr' %}{% localtime off %}@{% endlocaltime %}{% endlanguage %}",
]
SHOWN = "[...document.querySelectorAll('dref-value')].map((element) => element.textContent)"


class Stock(models.TextChoices):
    THERE = "in", gettext_lazy("Yes")
    BACK_ORDER = "bo", "Back <order>"


class Size(models.IntegerChoices):
    SMALL = 1
    LARGE = 1000, gettext_lazy("Unknown")


class Carrier(enum.Enum):
    POST = "p"
    BY_HAND = (1, 2)


@dataclass
class Order:
    total: Decimal | None = None
    paid: datetime | None = None
    stock: Stock | None = None
    weights: tuple[float, ...] = ()


class Bench:
    """A live page with `{% dref %}`, and Django's own rendering of the same values."""

    def __init__(self, site, page):
        self.site, self.page = site, page
        site.context["fixed"] = timezone(timedelta(hours=-9, minutes=-30))

    def open(self, body):
        """Returns the texts in the server's HTML."""
        self.site.html = '<!doctype html><html lang="de_DE"><meta charset="utf-8">{% dref_script %}' + body
        self.page.open(self.site.url)
        return self.served()

    def served(self):
        texts = re.findall("<dref-value[^>]*>(.*?)</dref-value>", self.site.render(self.site.html))
        return [html.unescape(text) for text in texts]

    def printed(self, body):
        return [html.unescape(text) for text in re.findall("<p>(.*?)</p>", self.site.render(body))]

    def shows(self, texts):
        """Waits only for the last text, so that a failure shows the difference."""
        self.page.wait_for(f"{SHOWN}.at(-1) === {json.dumps(texts[-1])}")
        assert self.page.evaluate(SHOWN) == texts
        assert self.served() == texts

    def compare(self, values, around, *, before=None):
        """All values are in one ref, so that they change at once. The last element tells when."""
        ref = self.site.context["ref"] = DRef("test.values")
        self.site.context["values"] = values
        ref.set([*(before or map(another, values)), "before"])

        def body(cell):
            cells = "".join(cell.replace("#", str(place)) for place in range(len(values)))
            return "".join(each.replace("@", cells) for each in around)

        self.open(body('{% dref ref field="#" %}') + f'{{% dref ref field="{len(values)}" %}}')
        ref.set([*values, "after"])
        self.shows([*self.printed(body("<p>{{ values.# }}</p>")), "after"])


def another(value):
    """Of the same family: a number may become any other kind of number, and a date a time."""
    for family, other in ((int | float | Decimal, 7), (date | time, date(2000, 1, 2)), (timedelta, timedelta(7))):
        if isinstance(value, family):
            return other
    return "text"


@pytest.fixture
def bench(chrome, django_db_blocker):
    with live_site(django_db_blocker) as site, chrome.page() as page:
        page.call("Emulation.setTimezoneOverride", timezoneId="Pacific/Auckland")
        yield Bench(site, page)
    reset_format_cache()


@pytest.mark.parametrize(
    "own",
    [{}, {"USE_THOUSAND_SEPARATOR": True}, {"USE_TZ": False}],
    ids=["defaults", "thousand separator", "no time zones"],
)
def test_values_under_settings_and_blocks(bench, settings, own):
    for name, value in own.items():
        setattr(settings, name, value)
    bench.compare(VALUES, AROUND)


def test_format_module_of_the_project(bench, settings):
    settings.FORMAT_MODULE_PATH, settings.USE_THOUSAND_SEPARATOR = "tests.browser.tags.house_formats", True
    reset_format_cache()
    bench.compare(VALUES, AROUND)


def test_every_language_of_django(bench, settings):
    settings.USE_THOUSAND_SEPARATOR = True
    values = [Decimal("-12345678.90"), date(2026, 3, 1), time(12), datetime(2026, 9, 22, 20, 5, tzinfo=UTC)]
    bench.compare(values, [f"{{% language '{code}' %}}@{{% endlanguage %}}" for code, _ in global_settings.LANGUAGES])


def test_first_value_of_a_ref_without_a_type(bench):
    values = [Decimal("12347.60"), 2.0, 12, *MOMENTS, timedelta(hours=2), "12345", "1.2.3", "2026-13-45"]
    bench.compare(values, AROUND[:2], before=[None] * len(values))


def test_number_format_groups_digits_and_keeps_places(bench):
    ref = bench.site.context["ref"] = DRef("test.revenue", default=Decimal("1234.50"))
    tag = '{% dref ref format="number" %}'
    by_hand = '<dref-value name="test.revenue" format="number">by hand</dref-value>'
    assert bench.open(by_hand + AROUND[5].replace("@", tag) + tag) == ["by hand", "1.234,50", "1,234.50"]
    ref.set(Decimal("9007199254740993.10"))
    texts = ["9.007.199.254.740.993,10"] * 2 + ["9,007,199,254,740,993.10"]
    bench.page.wait_for(f"{SHOWN}.join() === {json.dumps(','.join(texts))}")


def test_labels_and_fields_that_are_empty_at_first(bench):
    row = tuple[Order, Size, Carrier]
    ref = bench.site.context["ref"] = DRef("test.order", default=(Order(), Size.SMALL, Carrier.POST), type=row)
    fields = ["0.total", "0.paid", "0.stock", "0.weights.0", "1", "2"]
    body = AROUND[1].replace("@", "".join(f'{{% dref ref field="{field}" empty="-" %}}' for field in fields))
    assert bench.open(body) == ["-", "-", "-", "-", "Small", "Post"]
    ref.set((Order(Decimal(5), MOMENTS[10], Stock.THERE, (3.0,)), Size.LARGE, Carrier.BY_HAND))
    bench.shows(["5", "1. Januar 2027 00:30", "Ja", "3,0", "Unbekannt", "By hand"])
    ref.set((Order(stock=Stock.BACK_ORDER), Size.SMALL, Carrier.POST))
    bench.shows(["-", "-", "Back <order>", "-", "Small", "Post"])


def test_deleted_value_is_its_default_in_the_same_format(bench):
    ref = bench.site.context["ref"] = DRef("test.order", default=Order(Decimal("0.00"), weights=(1.0,)))
    ref.set(Order(Decimal("9.90"), weights=(2.5,)))
    body = AROUND[1].replace("@", '{% dref ref field="total" %}{% dref ref field="weights.0" %}')
    assert bench.open(body) == ["9,90", "2,5"]
    ref.delete()
    bench.shows(["0,00", "1,0"])
