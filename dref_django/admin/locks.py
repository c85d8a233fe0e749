"""The admin's pages that list locks and elections with their holders, and break them."""

from __future__ import annotations

from datetime import timedelta
from typing import Any, Final

from django.contrib import messages
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from dref_django.core.names import RESERVED
from dref_django.exceptions import InvalidName
from dref_django.locks import inspection
from dref_django.locks.inspection import LockInfo
from dref_django.refs.catalog import label

from . import rights
from .audit import NothingDone, recorded
from .layout import Layout

PAGE: Final = 100
ELECTION: Final = "election"
TITLES: Final = {
    "lock": gettext_lazy("Locks"),
    "ref": gettext_lazy("Refs being edited"),
    "semaphore": gettext_lazy("Semaphores"),
    "rwlock": gettext_lazy("Read-write locks"),
}
KINDS: Final = tuple(TITLES)
"""The kinds on the page of locks. "ref" is a ref's own lock, which `edit()` and queued updates take."""


def listing(layout: Layout, request: HttpRequest) -> HttpResponse:
    kind = request.GET.get("kind", KINDS[0])
    if kind not in KINDS:
        raise Http404(f"there is no kind of lock {kind!r}")
    return _listing(layout, request, kind, "locks", "locks.html", _("Locks"))


def elections(layout: Layout, request: HttpRequest) -> HttpResponse:
    return _listing(layout, request, ELECTION, "elections", "elections.html", _("Elections"))


def _listing(layout: Layout, request: HttpRequest, kind: str, page: str, template: str, title: str) -> HttpResponse:
    rights.demand(rights.may_see_locks(request))
    prefix, after = request.GET.get("q", ""), request.GET.get("after", "")
    found, following = inspection.lock_page(prefix, after, kind=kind, limit=PAGE, using=layout.using)
    shown = [info for info in found if not inspection.is_hidden(info, prefix)]
    query: dict[str, Any] = {"q": prefix}
    if page == "locks" and kind != KINDS[0]:
        query["kind"] = kind
    context = {
        "title": title,
        "prefix": prefix,
        "kind": kind,
        "kinds": [(each, text, layout.url("locks", kind=each)) for each, text in TITLES.items()],
        "rows": [_row(layout, info) for info in shown],
        "first": layout.url(page, **query) if after else "",
        "following": layout.url(page, **query, after=following) if following else "",
    }
    if len(shown) < len(found):
        context["internal"] = layout.url(page, **query | {"q": RESERVED})
    return layout.render(template, context)


def _row(layout: Layout, info: LockInfo) -> dict[str, Any]:
    breaking = layout.url("break", kind=info.kind, name=info.name, token=info.token) if info.held else ""
    held_for = timedelta(seconds=round(info.held_for))
    return {"info": info, "label": label(info.name), "break": breaking, "held_for": held_for}


def breaking(layout: Layout, request: HttpRequest) -> HttpResponse:
    """Asks for confirmation, then breaks the lock only if it still has the holder that the user saw."""
    rights.demand(rights.may(request, rights.BREAK))
    kind, name, token = _named(request)
    page = "elections" if kind == ELECTION else "locks"
    back = layout.url(page, kind="" if kind in (KINDS[0], ELECTION) else kind)
    try:
        info = inspection.lock_info(name, kind=kind, using=layout.using)
    except InvalidName as error:
        raise Http404(str(error)) from error
    what = f"{kind} {label(name)}"
    if info is None or not info.held or info.token != token:
        text = _("%(what)s is no longer held with token %(token)s; nothing was done.")
        messages.warning(request, text % {"what": what, "token": token})
        return HttpResponseRedirect(back)
    if request.method != "POST":
        title = _("Take %(what)s from its holder?") % {"what": what}
        return layout.render("break.html", {"title": title, "what": what, "back": back, **_row(layout, info)})
    try:
        with recorded(request, what, f"Taken from {info.host} pid {info.pid} (token {token})"):
            if not inspection.break_lock(name, token=token, kind=kind, using=layout.using):
                raise NothingDone
        text = _("%(what)s was taken from %(host)s pid %(pid)s.")
        messages.success(request, text % {"what": what, "host": info.host, "pid": info.pid})
    except NothingDone:
        messages.warning(request, _("%(what)s has already been released; nothing was done.") % {"what": what})
    return HttpResponseRedirect(back)


def _named(request: HttpRequest) -> tuple[str, str, int]:
    kind, name, token = (request.GET.get(key, "") for key in ("kind", "name", "token"))
    if kind not in (*KINDS, ELECTION) or not name or not token.isdecimal():
        raise Http404("the URL needs the kind, name and token of a lock")
    return kind, name, int(token)
