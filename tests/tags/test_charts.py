"""What `{% dref_chart %}` renders for series."""

from decimal import Decimal

import pytest
from django.template import Context, Template, TemplateSyntaxError
from django.utils import timezone, translation

from dref_django import Counter, backends
from dref_django.backends.retry import NotSent
from dref_django.tags.mistakes import warn_once
from tests.series.conftest import NOON, added, clock, series  # noqa: F401
from tests.support.as_page import serving
from tests.support.kinds import installed, make
from tests.support.patience import PATIENCE
from tests.tags.charts import lines


@pytest.fixture(autouse=True)
def _patient(monkeypatch):
    monkeypatch.setattr("dref_django.tags.series_charts.LONGEST_BLOCK", PATIENCE)


def chart(arguments, **context):
    return Template(f"{{% load dref %}}{{% dref_chart {arguments} %}}").render(Context(context))


@pytest.mark.usefixtures("clock")
class TestSeries:
    def test_has_all_points_and_shows_the_total_without_javascript(self):
        revenue = added(series(label="Sales <&>"), Decimal("12347.60"))
        with translation.override("de"):
            rendered = chart('revenue window="24h" class="tall"', revenue=revenue)
        assert rendered.endswith('class="tall">Sales &lt;&amp;&gt;: 12.347,60</dref-chart>')
        (line,) = lines(rendered)
        assert line["name"] == "dref.series:revenue?window=1d&step=5m"
        values = ["0"] * 287 + ["12347.60"]
        assert line["value"] == {
            "step": 300,
            "start": NOON.timestamp() - 287 * 300,
            "values": values,
            "total": "12347.60",
        }

    def test_several_series_share_one_step(self):
        fine, coarse = series("fine"), series("coarse", {"1h": "7d"})
        found = lines(chart('fine "coarse" kind="bars" of="max"', fine=fine, coarse=coarse))
        assert [(each["label"], each["value"]["step"]) for each in found] == [("fine", 3600), ("coarse", 3600)]

    def test_days_are_those_of_the_page(self):
        with timezone.override("America/New_York"):
            rendered = chart('revenue window="30d" kind="bars"', revenue=series())
        assert 'time-zone="America/New_York"' in rendered
        (line,) = lines(rendered)
        assert line["name"].endswith("step=1d&tz=America/New_York")
        assert line["value"]["edges"][-2] == NOON.timestamp() - 7 * 3600

    @pytest.mark.parametrize(
        ("arguments", "message"),
        [
            ('revenue window="1y"', "cannot show 365d"),
            ('revenue window="soon"', "window must be"),
            ('revenue kind="pie"', "kind must be"),
            ('revenue of="median"', "of= must be"),
            ('revenue window="90d" step="1h"', "2,000 points"),
            ("revenue visits", "is not a series"),
            ("visits revenue", "is not a series"),
            ("revenue misspelt", "is not a series"),
        ],
    )
    def test_a_mistake_is_an_error(self, arguments, message):
        with pytest.raises(TemplateSyntaxError, match=message):
            chart(arguments, revenue=series(), visits=Counter("visits"))

    def test_the_chart_of_a_ref_takes_any_duration(self):
        assert 'window="5400s"' in chart('"visits" window="1h30m"')

    @pytest.mark.parametrize(("arguments", "warns"), [('window="1d"', 0), ('window="soon"', 1), ('kind="bars"', 1)])
    def test_the_chart_of_a_ref_warns_of_what_it_cannot_do(self, caplog, arguments, warns):
        warn_once.cache_clear()
        assert 'name="visits"' in chart(f'"visits" {arguments}')
        assert caplog.text.count("the chart of 'visits'") == warns


@pytest.mark.usefixtures("every_backend")
async def test_renders_in_an_async_view():
    revenue = series()
    await revenue.aadd(7)
    await revenue.aflush()
    assert chart("revenue", revenue=revenue).endswith(">revenue: 7</dref-chart>")


def test_a_page_waits_once_for_a_back_end_that_is_away(request, monkeypatch, caplog):
    def away(*_):
        raise NotSent("away")

    monkeypatch.setattr("dref_django.tags.series_charts.REST", PATIENCE)
    with installed(make("memory", request, timeout=0.001)):
        monkeypatch.setattr(backends.get_backend(), "send", away)
        with serving() as served:
            found = lines(chart("one other", one=series("one"), other=series("other"), request=served))
    assert [(each["name"].partition("?")[2], each["value"]) for each in found] == [("window=1d&step=5m", None)] * 2
    assert caplog.text.count("without its points") == 1


@pytest.mark.parametrize(
    ("tag", "warns"),
    [
        ('{% dref "test.sales" %}', False),
        ('{% dref_block "test.sales" %}{% enddref_block %}', True),
        ('{% dref_chart "test.pageviews" %}', True),
        ('{% dref_chart "test.pageviews" using="stats" %}', False),
        ('{% dref "test.twice" %}', False),
    ],
)
def test_the_name_of_a_series_that_is_taken_for_a_ref_is_logged(settings, caplog, tag, warns):
    settings.DREF_BACKENDS = {"stats": "memory"}
    warn_once.cache_clear()
    _declared = (
        series("test.sales"),
        series("test.pageviews", using="stats"),
        series("test.twice"),
        Counter("test.twice"),
    )
    Template("{% load dref %}" + tag).render(Context())
    assert ("is a series, not a ref" in caplog.text) is warns
