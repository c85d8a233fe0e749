"""The admin's health page: shows the same findings as `manage.py dref status` and the system checks."""

from __future__ import annotations

from typing import Any, Final, cast

from django.contrib import messages
from django.core import checks
from django.http import HttpRequest, HttpResponse, HttpResponseNotAllowed, HttpResponseRedirect
from django.utils.translation import gettext as _

from dref_django import backends
from dref_django.backends import Backend
from dref_django.backends.identity.comparison import accept
from dref_django.core.partial_work import after_first_change, cause_of, with_message
from dref_django.exceptions import Conflict, DRefError, Unavailable
from dref_django.monitoring.health import Health, State, check_all
from dref_django.monitoring.ref_fields import settle_owner
from dref_django.streams.hub import FeedStatus, get_hub

from . import rights
from .audit import NothingDone, recorded
from .layout import Layout

RAFT: Final = "raft"
LEVELS = {checks.INFO: "note", checks.WARNING: "warning", checks.ERROR: "error"}


def health(layout: Layout, request: HttpRequest) -> HttpResponse:
    rights.demand(rights.may_see_refs(request))
    return layout.render("health.html", {"title": _("Health"), "rows": [_row(each) for each in check_all()]})


def accept_store(layout: Layout, request: HttpRequest) -> HttpResponse:
    rights.demand(rights.may(request, rights.CHANGE))
    if request.method != "POST":
        return HttpResponseNotAllowed(["POST"])
    try:
        with recorded(request, f"backend {layout.using}", "Accepted another store"):
            if accept(backends.get_backend(layout.using), request.POST.get("store", "")) is None:
                raise NothingDone
            with after_first_change("The store was accepted, but its owner database may not be recorded yet."):
                settle_owner(layout.using)
    except NothingDone:
        messages.info(request, _("There is nothing to accept any more."))
    except Conflict as error:
        messages.error(request, str(error))
    except Unavailable as error:  # accepting takes several requests, so its "Nothing was changed" may be wrong
        text = f"The data loss may have been accepted. Open the health page to be sure. Cause: {cause_of(error)}"
        raise with_message(error, text) from error
    else:
        messages.success(request, _("The store was accepted."))
    return HttpResponseRedirect(layout.url("health"))


def _row(each: Health) -> dict[str, Any]:
    row: dict[str, Any] = {"health": each, "latency": None if each.latency is None else each.latency * 1000}
    if each.state is State.DOWN:
        return row
    backend = backends.get_backend(each.alias)
    try:
        row["facts"] = backend.facts() | _of_this_process(backend)
        row["members"] = _members(backend) if each.backend == RAFT else []
    except DRefError as error:
        row["trouble"] = str(error)
    others = (found for found in backend.check() if found.msg not in each.warnings)
    row["findings"] = [(LEVELS[found.level], found) for found in others]
    return row


def _of_this_process(backend: Backend) -> dict[str, Any]:
    hub = get_hub(backend)
    if not hub.listens:
        return {_("listener of this process"): _("not started yet")}
    listener = _("up to date") if hub.status is FeedStatus.READY else _("disconnected or catching up")
    return {_("listener of this process"): listener, _("watched names"): len(hub.entries)}


def _members(backend: Backend) -> list[dict[str, Any]]:
    """Returns the members of the backend's Raft cluster, as its leader sees them."""
    from dref_django.backends.raft.cluster.diagnosis import leader_status, members

    return members(leader_status(cast("Any", backend)), {})
