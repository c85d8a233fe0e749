"""The shop's pages and their buttons."""

from http import HTTPStatus
from typing import Final
from uuid import UUID, uuid4

from django.core.paginator import Paginator
from django.db.models import Count, Sum
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect
from django.views.decorators.http import require_GET, require_POST

from dref_django import Unavailable

from . import jobs, refs, trade
from .models import Delivery, Item, Order, Product
from .pages import OUTAGE, back_to, page, visitor_of

LATEST: Final = 8
PER_PAGE: Final = 15


@require_GET
def dashboard(request: HttpRequest) -> HttpResponse:
    """An ordinary view. Open pages request it again when the rows of one of its querysets change."""
    trade.make_up_a_past()
    prices = trade.prices()
    revenue = trade.revenue_per_hour()
    totals = {"count": Count("pk"), "worth": Sum("total", default=0)}
    return page(
        request,
        "shop",
        shelf=[(product, prices[Item(product.item)], uuid4()) for product in Product.objects.order_by("pk")],
        sold_out=refs.ShopSettings.sold_out.get(),
        deliveries=Delivery.objects.all(),
        latest=Order.objects.order_by("-placed", "-pk")[:LATEST],
        orders=Order.objects.all(),
        sold=Order.objects.aggregate(**totals),
        unshipped=trade.unshipped().aggregate(**totals),
        shipping=refs.shipping.get(),
        revenue=revenue.items(),
        best_hour=max(revenue.values()),
    )


@require_GET
def product_orders(request: HttpRequest, pk: int) -> HttpResponse:
    """Lists one product's orders. Open pages request it again only when an order of this product changes."""
    product = get_object_or_404(Product, pk=pk)
    # Oldest first, and on a page with a fixed number, so that no row moves while the visitor aims at its button.
    pages = Paginator(Order.objects.filter(product=product).order_by("pk"), PER_PAGE)
    if "page" not in request.GET:
        return redirect(f"{request.path}?page={pages.num_pages}")
    return page(request, "product", title=product, product=product, orders=pages.get_page(request.GET["page"]))


@require_POST
def buy(request: HttpRequest, pk: int) -> HttpResponse:
    product = get_object_or_404(Product, pk=pk)
    try:
        key = UUID(request.POST["key"]) if "key" in request.POST else uuid4()
    except ValueError:
        return back_to("shop", request, "The form is damaged. Reload the page.", HTTPStatus.BAD_REQUEST)
    try:
        order = trade.place_order(product, visitor_of(request), key)
    except trade.Refused as refusal:
        return back_to("shop", request, f"{refusal} Nothing was ordered.", HTTPStatus.CONFLICT)
    except Unavailable:
        return back_to("shop", request, f"{OUTAGE} Nothing was ordered.", HTTPStatus.SERVICE_UNAVAILABLE)
    thanks = f"Thank you, {order.customer}. Order {order.pk}: {order.item}, for €{order.total:.2f}."
    return back_to("shop", request, thanks)


@require_POST
def deliver(request: HttpRequest) -> HttpResponse:
    return back_to("shop", request, f"Delivered: {trade.deliver()}.")


@require_POST
def like(request: HttpRequest, pk: int) -> HttpResponse:
    get_object_or_404(Product, pk=pk).likes.increment()
    return back_to("shop", request)


@require_POST
def rush(request: HttpRequest) -> HttpResponse:
    try:
        trade.check_open()
    except trade.Refused as refusal:
        return back_to("shop", request, str(refusal), HTTPStatus.CONFLICT)
    jobs.start(trade.rush)
    return back_to("shop", request, f"{trade.RUSH} customers are on their way.")


@require_POST
def ship(request: HttpRequest, pk: int) -> HttpResponse:
    order = get_object_or_404(Order, pk=pk)
    order.status = Order.Status.SHIPPED
    order.save(update_fields=["status"])
    return back_to("shop", request, f"{order} is shipped.")


@require_POST
def ship_all(request: HttpRequest) -> HttpResponse:
    if refs.shipping.get().is_running:
        return back_to("shop", request, "Shipping is already running.", HTTPStatus.CONFLICT)
    jobs.start(trade.ship_all)
    return back_to("shop", request)
