"""The points of series on live pages."""

import pytest

from dref_django import backends
from dref_django.backends.retry import NotSent
from dref_django.live.protocol.wire import ALIAS_SEPARATOR
from dref_django.tags.series_charts import series_chart
from dref_django.testing import isolate
from tests.live.client import Client
from tests.series.conftest import NOON, clock_at, series
from tests.tags.charts import lines

pytestmark = pytest.mark.asyncio
NAME = "dref.series:test.revenue?window=3m&step=1m"


def points(minutes, *values):
    """The value that ends so many minutes after noon."""
    return {"step": 60, "start": NOON.timestamp() + 60 * (minutes - 2), "values": [*values], "total": sum(values)}


async def add(to, value):
    to.add(value)
    await to.aflush()


@pytest.fixture
def clock():
    clock = clock_at()
    with isolate({"BACKEND": "memory", "TIMEOUT": 0.05}, clock=clock):
        yield clock


@pytest.mark.usefixtures("every_backend")
async def test_a_write_reaches_the_page():
    revenue = series("test.revenue")
    async with Client() as client:
        await client.expect("hello")
        await client.watch(NAME)
        assert (await client.value(NAME))["total"] == 0
        await add(revenue, 5)
        while (await client.value(NAME))["total"] != 5:
            pass


async def test_moves_with_time_across_the_border_of_a_page_and_a_reconnect(clock):
    revenue = series("test.revenue")
    clock.advance(59 * 60)
    await add(revenue, 1)
    async with Client() as client:
        await client.expect("hello")
        await client.watch(NAME)
        assert await client.value(NAME) == points(59, 0, 0, 1)
        clock.advance(60)
        await client.until(NAME, points(60, 0, 1, 0))
        await add(revenue, 2)
        await client.until(NAME, points(60, 0, 1, 2))
    clock.advance(60)
    await add(revenue, 3)
    async with Client() as client:
        await client.expect("hello")
        await client.watch(NAME)
        await client.until(NAME, points(61, 1, 2, 3))


async def test_points_that_cannot_be_read_are_marked_until_they_can(clock, monkeypatch, caplog):
    def away(*_):
        raise NotSent("away")

    revenue = series("test.revenue")
    async with Client() as client:
        await client.expect("hello")
        await client.watch(NAME)
        await client.value(NAME)
        with monkeypatch.context() as patch:
            patch.setattr(backends.get_backend(), "send", away)
            clock.advance(60)
            await client.until(NAME, points(0, 0, 0, 0) | {"problem": "back-end"})
        await add(revenue, 1)
        await client.until(NAME, points(1, 0, 0, 1))
    assert "a chart of the series 'test.revenue' is not current" in caplog.text


async def test_the_policy_is_asked_about_the_name_of_the_series():
    secret = "dref.series:secret?window=1h&test.=1"
    async with Client() as client:
        await client.expect("hello")
        await client.say("watch", names=[secret, NAME])
        await client.expect("error", code="forbidden", names=[secret])
        await client.expect("watching", names=[NAME])


@pytest.mark.parametrize("options", ["", "window=1y", "window=1h&of=x", "window=1h&tz=../x"])
async def test_what_cannot_be_drawn_is_marked_and_logged(options, caplog):
    revenue = series("test.revenue")
    name = f"dref.series:{revenue.name}?{options}"
    async with Client() as client:
        await client.expect("hello")
        await client.watch(name)
        assert await client.value(name) == {"problem": "invalid-chart"}
    assert "is not current" in caplog.text


async def test_a_series_of_another_back_end_needs_its_own_ticket(settings):
    settings.DREF_BACKENDS = {"stats": "memory"}
    both = [series(name, using="stats") for name in ("test.a", "test.b")]
    own, other = lines(series_chart(both, "3m", "", {}))
    key = own["name"] + ALIAS_SEPARATOR + "stats"
    async with Client() as client:
        await client.expect("hello")
        await client.say("watch", names=[key])
        await client.expect("error", code="invalid-name")
        await client.say("watch", tickets={key: other["data-ticket"]})
        await client.expect("error", code="invalid-ticket", names=[key])
        await client.expect("watching", names=[])
        await client.say("watch", tickets={key: own["data-ticket"]})
        await client.expect("watching", names=[key])
        assert (await client.value(key))["total"] == 0
