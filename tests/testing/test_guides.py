"""The guides' count of rows, their list of one customer's rows and its test, run as they are written."""

import re

import pytest
from django.http import HttpResponse
from django.template import engines
from django.urls import include, path

from tests.support.examples import ROOT
from tests.tracking.conftest import own_tracking  # noqa: F401
from tests.tracking.orders.models import Customer, Order

pytestmark = pytest.mark.django_db
urlpatterns = [path("dref/", include("dref_django.urls"))]


def example(page, heading):
    """Returns the names that the section's code defines, and its template, if any. Its tickets are our orders."""
    section = (ROOT / "docs/guide" / page).read_text().split(f"## {heading}\n")[1].split("\n## ")[0]
    ours = {'Count("ticket")': 'Count("orders")', "ticket_set": "orders", "title": "name"}
    for theirs, own in ours.items():
        section = section.replace(theirs, own)
    code, template, *_ = [*re.findall(r"```\w+\n(.*?)```", section, re.DOTALL), ""]
    names = {"Customer": Customer, "Ticket": Order}
    exec(compile(re.sub("from .models import .*", "", code), page, "exec"), names)  # noqa: S102
    return names, engines["django"].from_string("{% load dref %}" + template)


def test_block_shows_a_count_of_rows(rf):
    names, template = example("blocks.md", "A count of rows")
    names["render"] = lambda request, name, context: template.render(context, request)
    customer = Customer.objects.create()
    for count in range(2):
        assert f">{count} tickets<" in names["overview"](rf.get("/"))
        Order.objects.create(customer=customer)


def test_list_of_one_customer_passes_its_test(client, settings, monkeypatch, dref_isolated):
    _, template = example("blocks.md", "One customer's rows")

    def tickets(request, pk):
        return HttpResponse(template.render({"customer": Customer.objects.get(pk=pk)}, request))

    monkeypatch.setitem(globals(), "urlpatterns", [*urlpatterns, path("customers/<int:pk>/", tickets)])
    settings.ROOT_URLCONF = __name__
    names, _ = example("testing.md", "Live pages")
    case = names["TicketListTests"]()
    case.client = client
    case.test_the_list_shows_new_tickets_of_its_customer()
