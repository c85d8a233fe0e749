"""The guide's counter per owner, run as it is written."""

# ruff: noqa: F811 -- fixtures are imported

from django.db import transaction
from django.http import HttpResponse
from django.template import engines

from dref_django import Counter
from tests.browser.blocks.visits import pytestmark, rest, site, visit  # noqa: F401
from tests.browser.site import PAGE
from tests.support.examples import BLOCK, ROOT
from tests.tracking.orders.models import Customer, Order

BODY = "{% dref_block changes %}<p>{{ ticket.name }}</p>{% enddref_block %}"


def example():
    text = (ROOT / "docs/guide/blocks.md").read_text()
    (code,) = [code for _, code in BLOCK.findall(text) if "def changes_of" in code]
    names = {"Counter": Counter}  # an earlier example of the page imports it
    exec(compile(code, "blocks.md", "exec", dont_inherit=True), names)  # noqa: S102
    return names["changes_of"], names["close"]


def test_change_refreshes_only_the_block_of_its_owner(site, visit, settings):
    settings.DREF_POLICY = "dref_django.live.policy.AsRendered"
    changes_of, close = example()
    tickets = [Order.objects.create(name="open", customer=Customer.objects.create()) for _ in range(2)]
    for ticket in tickets:
        ticket.owner_id = ticket.customer_id

    def inbox(request):
        owner_id = int(request.path.strip("/"))
        context = {"changes": changes_of(owner_id), "ticket": Order.objects.get(customer=owner_id)}
        return HttpResponse(engines["django"].from_string(PAGE % BODY).render(context, request))

    def come_to_rest():
        for ticket, page in zip(tickets, pages, strict=True):
            rest(changes_of(ticket.owner_id), page)

    site.before = inbox
    pages = [visit(path=f"{ticket.owner_id}/") for ticket in tickets]
    for ticket, page in zip(tickets, pages, strict=True):
        come_to_rest()
        site.refreshes.clear()
        ticket.name = "closed"
        with transaction.atomic():
            close(ticket)
        page.wait_for_text("p", "closed")
        come_to_rest()
        assert site.refreshes == [f"/{ticket.owner_id}/"]
        assert not page.complaints
