"""The guide's count of rows and its counter per customer, run as they are written."""

# ruff: noqa: F811 -- fixtures are imported

import re

import pytest
from django.db import transaction
from django.db.models.signals import post_delete, post_save
from django.http import HttpResponse
from django.template import engines

from tests.browser.blocks.visits import pytestmark, rest, site, visit  # noqa: F401
from tests.browser.site import PAGE
from tests.support.examples import ROOT
from tests.tracking.orders.models import Customer, Order


def example(heading):
    """Returns the names that the section's code defines, and its template. Its tickets are our orders."""
    section = (ROOT / "docs/guide/blocks.md").read_text().split(f"## {heading}\n")[1]
    code, template = re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)[:2]
    related = Order._meta.get_field("customer").related_query_name()
    code = re.sub("from .models import .*", "", code).replace('Count("ticket")', f"Count({related!r})")
    names = {"Customer": Customer, "Ticket": Order}
    exec(compile(code, "blocks.md", "exec", dont_inherit=True), names)  # noqa: S102
    return names, engines["django"].from_string(PAGE % template.replace("ticket.title", "ticket.name"))


@pytest.fixture
def per_customer():
    names, template = example("One customer's rows")
    yield names["changes_of"], template
    for signal in (post_save, post_delete):
        signal.disconnect(names["ticket_changed"], Order)


def test_block_shows_a_count_of_rows(rf):
    names, template = example("A count of rows")
    names["render"] = lambda request, name, context: template.render(context, request)
    customer = Customer.objects.create()
    for count in range(2):
        assert f">{count} tickets<" in names["overview"](rf.get("/"))
        Order.objects.create(customer=customer)


def test_change_refreshes_only_the_block_of_its_customer(site, visit, settings, per_customer):
    settings.DREF_POLICY = "dref_django.live.policy.AsRendered"
    changes_of, template = per_customer
    tickets = [Order.objects.create(name="open", customer=Customer.objects.create()) for _ in range(2)]

    def inbox(request):
        customer_id = int(request.path.strip("/"))
        context = {"changes": changes_of(customer_id), "tickets": Order.objects.filter(customer=customer_id)}
        return HttpResponse(template.render(context, request))

    def come_to_rest():
        for ticket, page in zip(tickets, pages, strict=True):
            rest(changes_of(ticket.customer_id), page)

    site.before = inbox
    pages = [visit(path=f"{ticket.customer_id}/") for ticket in tickets]
    for ticket, page in zip(tickets, pages, strict=True):
        come_to_rest()
        site.refreshes.clear()
        ticket.name = "closed"
        with transaction.atomic():
            ticket.save()
        page.wait_for_text("p", "closed")
        come_to_rest()
        assert site.refreshes == [f"/{ticket.customer_id}/"]
        assert not page.complaints
