"""The pages of the cluster and of the settings, and their buttons.

Each button is a plain form: without JavaScript it posts and the page comes again. With it, forms.js posts in the
background, or changes the ref over the page's own connection.
"""

from pathlib import Path

from django.http import Http404, HttpRequest, HttpResponse
from django.utils import timezone
from django.views.decorators.http import require_GET, require_POST

from . import control, refs
from .pages import back_to, may_control, page, visitor_of
from .settings import CONTROL, NAME, PORTS

SHOPPERS = ("Mia", "Pia")
"""Two visitors of the shop; at 50 percent the new checkout is for one of them."""


@require_GET
def cluster(request: HttpRequest) -> HttpResponse:
    refs.page_views.increment()
    return page(
        request,
        "cluster",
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
        rollout=refs.new_checkout.rollout.get(),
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
def say(request: HttpRequest) -> HttpResponse:
    text = " ".join(request.POST.get("text", "").split())[: refs.MESSAGE_SIZE]
    if text:
        refs.chat.append(refs.Message(visitor_of(request), text, f"{timezone.now():%H:%M}"))
    return back_to("cluster", request)


@require_POST
def make_room(request: HttpRequest) -> HttpResponse:
    refs.step_down.set(refs.pulse.get().token)
    return back_to("cluster", request)


@require_POST
def control_process(request: HttpRequest, port: str) -> HttpResponse:
    """Uses no ref, so that it works while the cluster has no majority."""
    action = request.POST.get("asked")
    if not may_control(request) or action not in control.ACTIONS or port not in PORTS:
        raise Http404
    control.ask(Path(CONTROL), action, port)
    return back_to("cluster", request, f"Asked the launcher to {action} port {port}.")
