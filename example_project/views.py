"""The pages of the cluster and of the settings, and their buttons.

Each button is a plain form: without JavaScript it posts and the page comes again. With it, forms.js posts in the
background, or changes the ref over the page's own connection.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable

from django.http import Http404, HttpRequest, HttpResponse
from django.utils import timezone
from django.views.decorators.http import require_GET, require_POST

from dref_django import DRefError

from . import refs
from .pages import back_to, page
from .rooms import VISITOR, room
from .settings import NAME, PORTS

POLICY = "default-src 'self'; img-src 'self' data:; frame-ancestors 'none'; base-uri 'none'; form-action 'self'"
ADJECTIVES = ("Amber", "Brave", "Calm", "Early", "Gentle", "Keen", "Lucky", "Merry", "Quiet", "Swift")
SHOPPERS = ("Mia", "Pia")
"""Two visitors of the shop; at 50 percent the new checkout is for one of them."""
ANIMALS = ("Badger", "Crane", "Finch", "Hare", "Heron", "Lynx", "Otter", "Robin", "Seal", "Wren")


def content_security_policy(get_response: Callable[[HttpRequest], HttpResponse]) -> Callable[..., HttpResponse]:
    """Nothing inline, nothing from elsewhere: what dref.js needs is allowed by 'self'."""

    def middleware(request: HttpRequest) -> HttpResponse:
        try:
            response = get_response(request)
        except DRefError as error:
            response = HttpResponse(f"{error}\n", status=503, content_type="text/plain; charset=utf-8")
        response["Content-Security-Policy"] = POLICY
        return response

    return middleware


@require_GET
def cluster(request: HttpRequest) -> HttpResponse:
    refs.page_views.increment()
    return page(
        request,
        "cluster",
        moods=[(field.name, f"{field.name} weather") for field in dataclasses.fields(refs.Moods)],
        present=room.list(),
        truth=refs.truth.get(),
        chat=refs.chat.read(last=refs.MESSAGES),
        message_size=refs.MESSAGE_SIZE,
        nodes=[(name, refs.node_of(name).get()) for name in PORTS or [NAME]],
        visitor=visitor_of(request),
    )


@require_GET
def shop_settings(request: HttpRequest) -> HttpResponse:
    return page(
        request,
        "settings",
        sold_out=sorted(refs.ShopSettings.sold_out.get()),
        customers=refs.ShopSettings.customers.get(),
        packing=refs.ShopSettings.packing.get(),
        is_closed=refs.maintenance.get(),
        rollout=refs.new_checkout.rollout.peek(),
        shoppers=[(name, refs.new_checkout.on(name)) for name in SHOPPERS],
    )


@require_POST
def click(request: HttpRequest) -> HttpResponse:
    refs.clicks.increment()
    return back_to("cluster", request)


@require_POST
def switch_maintenance(request: HttpRequest) -> HttpResponse:
    refs.maintenance.toggle()
    return back_to("settings", request)


@require_POST
def roll_out(request: HttpRequest) -> HttpResponse:
    percent = request.POST.get("percent", "")
    if not percent.isdecimal() or int(percent) > 100:
        raise Http404
    refs.new_checkout.roll_out(percent=int(percent))
    return back_to("settings", request)


@require_POST
def vote(request: HttpRequest, mood: str) -> HttpResponse:
    def counted(moods: refs.Moods) -> refs.Moods:
        return dataclasses.replace(moods, **{mood: getattr(moods, mood) + 1})

    if mood not in {field.name for field in dataclasses.fields(refs.Moods)}:
        raise Http404
    refs.moods.update(counted)
    return back_to("cluster", request)


@require_POST
def say(request: HttpRequest) -> HttpResponse:
    text = " ".join(request.POST.get("text", "").split())[: refs.MESSAGE_SIZE]
    if text:
        refs.chat.append(refs.Message(visitor_of(request), text, f"{timezone.now():%H:%M}"))
    return back_to("cluster", request)


@require_POST
def make_room(request: HttpRequest) -> HttpResponse:
    refs.step_down.set(refs.pulse.get().token)
    return back_to("cluster", request)


def visitor_of(request: HttpRequest) -> str:
    """The name that a visitor is given, for as long as the session lasts."""
    if VISITOR not in request.session:
        number = refs.visitors.increment()
        animal = ANIMALS[(number + number // len(ADJECTIVES)) % len(ANIMALS)]  # a hundred names before one comes again
        request.session[VISITOR] = f"{ADJECTIVES[number % len(ADJECTIVES)]} {animal}"
    return str(request.session[VISITOR])
