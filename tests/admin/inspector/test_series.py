"""The admin's pages of series."""

from decimal import Decimal

import pytest

from dref_django import backends
from dref_django.core.commands import Write
from dref_django.series.head import head_name
from tests.admin.conftest import ROOT
from tests.series.conftest import added, clock, series  # noqa: F401

LIST, CHART = f"{ROOT}series/", f"{ROOT}series/chart/"


@pytest.mark.usefixtures("every_backend")
def test_the_list_has_a_line_and_the_sum_of_the_day(superuser):
    added(series("shop/revenue"), Decimal("1234.50"))
    page = superuser.get(LIST, {"q": "shop/"}).text
    for part in ("?name=shop%2Frevenue", "1,234.50", "10s for 1h, 1m for 1d, 1h for 90d", "Between 0 and 1234.50"):
        assert part in page


@pytest.mark.usefixtures("clock")
class TestOneSeries:
    def test_is_drawn_live_or_as_a_picture(self, superuser):
        added(series(), 2, 4)
        live = superuser.get(CHART, {"name": "revenue", "window": "7d", "of": "mean"}).text
        assert "dref.series:revenue?window=7d&amp;step=2h&amp;of=mean" in live
        still = superuser.get(CHART, {"name": "revenue"}, SERVER_SOFTWARE="WSGIServer/0.2").text
        assert "<dref-chart" not in still
        assert "Between 0 and 6" in still

    @pytest.mark.parametrize("query", [{}, {"name": "none"}, {"name": "revenue", "window": "1y"}])
    def test_what_does_not_exist_is_not_found(self, superuser, query):
        added(series(), 1)
        assert superuser.get(CHART, query).status_code == 404

    def test_a_damaged_one_does_not_hide_the_others(self, superuser):
        added(series(), 4711)
        backends.get_backend().execute([Write(head_name("broken"), b"\xc1")])
        page = superuser.get(LIST).text
        assert "is damaged" in page
        assert "4,711" in page

    @pytest.mark.parametrize(("user", "status"), [("viewer", 200), ("breaker", 403), ("staff", 403), ("nobody", 302)])
    def test_needs_the_right_to_view_refs(self, client_of, user, status):
        added(series(), 1)
        client = client_of(user)
        assert [client.get(url, {"name": "revenue"}).status_code for url in (LIST, CHART)] == [status] * 2
