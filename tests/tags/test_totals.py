"""What `{% dref %}` renders for a series."""

from decimal import Decimal

import pytest
from django.template import Context, Template, TemplateSyntaxError
from django.utils import translation

from dref_django import Counter
from dref_django.tags.mistakes import warn_once
from tests.series.conftest import added, clock, series  # noqa: F401
from tests.support.patience import PATIENCE

pytestmark = pytest.mark.usefixtures("clock")


@pytest.fixture(autouse=True)
def _patient(monkeypatch):
    monkeypatch.setattr("dref_django.tags.series_charts.LONGEST_BLOCK", PATIENCE)


def total(arguments, **context):
    return Template(f"{{% load dref %}}{{% dref {arguments} %}}").render(Context(context))


def test_shows_the_total_as_django_prints_numbers():
    revenue = added(series(), Decimal("12347.60"))
    with translation.override("de"):
        rendered = total('revenue window="24h" format="number" class="big"', revenue=revenue)
    assert rendered.endswith('class="big">12.347,60</dref-value>')
    assert 'name="dref.series:revenue?window=1d&amp;step=5m&amp;only=total"' in rendered


@pytest.mark.parametrize(("of", "text"), [("sum", "0.3"), ("count", "2"), ("max", "0.2")])
def test_takes_a_name_and_a_statistic(of, text):
    _declared = added(added(series(), 0.1), 0.2)
    assert total(f'"revenue" of="{of}"').endswith(f">{text}</dref-value>")


@pytest.mark.parametrize("arguments", ['window="soon"', 'of="median"', 'field="total"'])
def test_wrong_arguments_are_refused(arguments):
    with pytest.raises(TemplateSyntaxError):
        total(f"revenue {arguments}", revenue=series())


def test_window_of_a_ref_is_logged(caplog):
    warn_once.cache_clear()
    total('visits window="24h"', visits=Counter("visits"))
    assert "ignores window=" in caplog.text
