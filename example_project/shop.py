"""The shop's page and its buttons."""

from http import HTTPStatus
from typing import Final

from django.db.models import Count, Sum
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404
from django.views.decorators.http import require_GET, require_POST

from dref_django import Unavailable

from . import jobs, refs, trade
from .models import Delivery, Item, Order, Product
from .pages import OUTAGE, back_to, page, visitor_of

LATEST: Final = 8


@require_GET
def dashboard(request: HttpRequest) -> HttpResponse:
    """An ordinary view. Open pages request it again when `orders_changed` is incremented."""
    trade.make_up_a_past()
    prices = trade.prices()
    revenue = trade.revenue_per_hour()
    totals = {"count": Count("pk"), "worth": Sum("total", default=0)}
    return page(
        request,
        "shop",
        shelf=[(product, prices[Item(product.item)]) for product in Product.objects.order_by("pk")],
        sold_out=refs.ShopSettings.sold_out.get(),
        delivery=Delivery.objects.last(),
        latest=Order.objects.order_by("-placed", "-pk")[:LATEST],
        orders=Order.objects.aggregate(**totals),
        unshipped=trade.unshipped().aggregate(**totals),
        shipping=refs.shipping.get(),
        revenue=revenue.items(),
        best_hour=max(revenue.values()),
    )


@require_POST
def buy(request: HttpRequest, pk: int) -> HttpResponse:
    item = Item(get_object_or_404(Product, pk=pk).item)
    try:
        order = trade.place_order(item, visitor_of(request))
    except trade.Refused as refusal:
        return back_to("shop", request, f"{refusal} Nothing was ordered.", HTTPStatus.CONFLICT)
    except Unavailable:
        return back_to("shop", request, f"{OUTAGE} Nothing was ordered.", HTTPStatus.SERVICE_UNAVAILABLE)
    return back_to("shop", request, f"Thank you, {order.customer}. Order {order.pk}: {item}, for €{order.total:.2f}.")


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
    return back_to("shop", request)


@require_POST
def ship(request: HttpRequest, pk: int) -> HttpResponse:
    trade.unshipped().filter(pk=pk).update(status=Order.Status.SHIPPED)
    return back_to("shop", request)


@require_POST
def ship_all(request: HttpRequest) -> HttpResponse:
    if refs.shipping.get().is_running:
        return back_to("shop", request, "Shipping is already running.", HTTPStatus.CONFLICT)
    jobs.start(trade.ship_all)
    return back_to("shop", request)
