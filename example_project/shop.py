"""The shop's dashboard, which has no script of its own, and its buttons.

A button is a plain form whose view answers "204 No Content". So the browser stays where it is, and the page learns of
the change like every other page.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from http import HTTPStatus

from django.db import connections
from django.db.models import Count, Sum
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404
from django.views.decorators.http import require_GET, require_POST

from dref_django import DRefError

from . import trade
from .models import Order, Product
from .pages import page

logger = logging.getLogger(__name__)

LATEST = 8


@require_GET
def dashboard(request: HttpRequest) -> HttpResponse:
    """An ordinary view. Open pages ask it again when `orders_changed` has risen."""
    trade.make_up_a_past()
    return page(
        request,
        "shop",
        products=trade.shelf(),
        latest=Order.objects.order_by("-placed", "-pk")[:LATEST],
        unshipped=trade.unshipped().aggregate(count=Count("pk"), worth=Sum("total", default=0)),
    )


@require_POST
def order(request: HttpRequest) -> HttpResponse:
    trade.place_order()
    return HttpResponse(status=HTTPStatus.NO_CONTENT)


@require_POST
def ship(request: HttpRequest, pk: int) -> HttpResponse:
    trade.unshipped().filter(pk=pk).update(status=Order.Status.SHIPPED)
    return HttpResponse(status=HTTPStatus.NO_CONTENT)


@require_POST
def like(request: HttpRequest, pk: int) -> HttpResponse:
    get_object_or_404(Product, pk=pk).likes.increment()
    return HttpResponse(status=HTTPStatus.NO_CONTENT)


@require_POST
def rush(request: HttpRequest) -> HttpResponse:
    return _start(trade.rush)


@require_POST
def ship_all(request: HttpRequest) -> HttpResponse:
    return _start(trade.ship_all)


def _start(job: Callable[[], None]) -> HttpResponse:
    """A real shop would hand the job to its task queue."""

    def run() -> None:
        try:
            job()
        except DRefError as error:  # also if it runs already
            logger.warning("demo: %s failed: %s", job.__name__, error)
        finally:
            connections.close_all()

    threading.Thread(target=run, name="demo-shop", daemon=True).start()
    return HttpResponse(status=HTTPStatus.NO_CONTENT)
