"""docs/guide/recipes/waiting_page.md in a real browser."""

# ruff: noqa: F811 -- fixtures are imported

from django.db.models import F
from django.http import HttpResponse
from django.urls import path

from dref_django import is_refresh
from tests.browser.blocks.visits import pytestmark, site, visit  # noqa: F401
from tests.recipes.project import examples
from tests.support.examples import ROOT
from tests.tracking.orders.models import Order


def test_visitor_gets_to_the_result_and_no_refresh_runs_its_view(site, visit, settings):
    files = examples(ROOT / "docs/guide/recipes/waiting_page.md")
    loaders = [("django.template.loaders.locmem.Loader", files)]
    settings.TEMPLATES = [{**settings.TEMPLATES[0], "APP_DIRS": False, "OPTIONS": {"loaders": loaders}}]
    views = {"__name__": "tests.tracking.orders.views", "__package__": "tests.tracking.orders"}
    exec(files["views.py"], views)  # noqa: S102
    views["Order"] = Order.objects.annotate(status=F("name"))  # the model of the tests has no status
    were_refreshes = []

    def receipt(request, pk):
        were_refreshes.append(is_refresh())
        return HttpResponse("<h1>Receipt</h1>")

    site.urlpatterns[:0] = [path("<int:pk>/", views["wait"]), path("<int:pk>/receipt/", receipt, name="receipt")]
    order = Order.objects.create()
    page = visit(path=f"{order.pk}/")
    assert page.text("p").startswith("Waiting")
    Order.objects.update(name="paid")
    page.wait_for_text("h1", "Receipt")
    assert were_refreshes == [False]
