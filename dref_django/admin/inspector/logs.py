"""The admin's pages of logs: their list, and the events and consumers of one."""

import json
from typing import Any, Final

from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext as _

from dref_django.admin import rights
from dref_django.admin.layout import Layout
from dref_django.admin.search import Search
from dref_django.exceptions import InvalidName, InvalidValue
from dref_django.live.protocol.json_view import view_of
from dref_django.logs import catalog
from dref_django.logs.consumers.checkpoints import stored_names
from dref_django.logs.consumers.states import states
from dref_django.logs.events import Event
from dref_django.logs.internal import read_numbered
from dref_django.logs.log import Log, declared_logs, known_log
from dref_django.logs.pages import REGISTER
from dref_django.refs.catalog import json_text

LOGS: Final = 25
EVENTS: Final = 50
"""The number of events on one admin page."""
LARGEST: Final = 64_000
"""The size in bytes above which an event is not decoded for display."""
SHOWN: Final = 2000
"""The maximum number of characters that are shown of one event."""


def listing(layout: Layout, request: HttpRequest) -> HttpResponse:
    rights.demand(rights.may_see_refs(request))
    search = Search(request)
    names = search.names(layout.using, REGISTER, declared_logs(layout.using), LOGS)
    rows = [_row(layout, catalog.log_for(name, layout.using)) for name in names]
    return layout.render("logs.html", {"title": _("Logs"), "rows": rows, **search.context()})


def _row(layout: Layout, log: Log[Any]) -> dict[str, Any]:
    row = {"name": log.name, "url": layout.url("log", name=log.name)}
    try:
        return {**row, "info": log.info(), "consumers": _consumers(layout, log)}
    except InvalidValue as error:
        return {**row, "problem": str(error)}


def _consumers(layout: Layout, log: Log[Any]) -> list[dict[str, Any]]:
    return [{"state": each, "url": layout.url("consumer", name=log.name, consumer=each.name)} for each in states(log)]


def one(layout: Layout, request: HttpRequest) -> HttpResponse:
    """Shows a log's events in the admin, newest first. A confirmed POST clears the log.

    It reads only the log pages that it needs, not the whole log.
    """
    rights.demand(rights.may_see_refs(request))
    if request.method == "POST":
        rights.demand(rights.may(request, rights.DELETE))
        return _clear(layout, request)
    log = log_in(layout, request)
    before = request.GET.get("before", "")
    if before and not (before.isdecimal() and len(before) < 20):
        raise Http404("`before` must be the number of an event")
    info = log.info()
    end = info.last.number + 1
    if before:
        end = min(int(before) or 1, end)
    start = max(end - EVENTS, 1)
    events = read_numbered(log, start, end - start)
    has_older = info.first is not None and info.first.number < start
    context = {
        "title": log.name,
        "info": info,
        "consumers": _consumers(layout, log),
        "events": [shown(each) for each in reversed(events) if not each.gap and each.position.number < end],
        "first": layout.url("log", name=log.name) if before else "",
        "following": layout.url("log", name=log.name, before=start) if has_older else "",
    }
    return layout.render("log.html", context)


def _clear(layout: Layout, request: HttpRequest) -> HttpResponse:
    if request.POST.get("action") != "clear":
        raise Http404("there is no such action")
    name = request.GET.get("name", "")
    action = layout.action(name, layout.url("log", name=name))
    log = log_in(layout, request)
    if "sure" not in request.POST:
        question = _("Remove all events of the log %(name)s?") % {"name": name}
        consequence = _("Readers will see a gap, and consumers will stop at that gap.")
        return asking(layout, request, question, consequence, action.back)
    with action.recorded(f"log {name}", "It was cleared."):
        log.clear()
    return action.done(_("The log %(name)s was cleared.") % {"name": name})


def log_in(layout: Layout, request: HttpRequest) -> Log[Any]:
    """Returns the log that the URL names. Raises Http404 unless it is declared or stored, or has stored consumers."""
    try:
        log = catalog.log_for(request.GET.get("name", ""), layout.using)
    except InvalidName as error:
        raise Http404(str(error)) from error
    if not (known_log(log.name, log.using) or catalog.is_stored(log.name, log.using) or stored_names(log)):
        raise Http404(f"the log {log.name!r} is neither declared nor stored")
    return log


def asking(layout: Layout, request: HttpRequest, question: str, consequence: str, back: str) -> HttpResponse:
    """Renders a confirmation page, whose form posts the request's `action` and `position` again, and adds `sure`."""
    fields = [(name, request.POST[name]) for name in ("action", "position") if name in request.POST]
    context = {"title": _("Are you sure?"), "question": question, "consequence": consequence}
    return layout.render("log_question.html", {**context, "fields": fields, "back": back})


def _plain(value: Any) -> Any:
    """Converts a value to JSON data. `view_of` is only the fallback, because it turns large integers into strings."""
    text = json_text(None, value) or json_text(type(value), value)
    return view_of(value) if text is None else json.loads(text)


def shown(event: Event[Any]) -> dict[str, Any]:
    row = {"event": event, "position": str(event.position), "number": str(event.position.number)}
    if event.size > LARGEST:
        return row | {"is_cut": True}
    try:
        text = json.dumps(_plain(event.value), ensure_ascii=False).encode(errors="backslashreplace").decode()
    except InvalidValue as error:
        return row | {"problem": str(error)[:SHOWN]}
    return row | {"text": text[:SHOWN], "is_cut": len(text) > SHOWN}
