"""The admin's health page: shows the same findings as `manage.py dref status` and the system checks."""

from typing import Any, Final, cast

from django.contrib import messages
from django.core import checks
from django.http import HttpRequest, HttpResponse, HttpResponseNotAllowed
from django.utils.translation import gettext as _

from dref_django import backends
from dref_django.admin import rights
from dref_django.admin.audit import NothingDone
from dref_django.admin.layout import Layout
from dref_django.backends import Backend
from dref_django.backends.identity.comparison import accept, find_loss
from dref_django.core.errors.partial_work import after_first_change
from dref_django.exceptions import Conflict, DRefError
from dref_django.monitoring.health import Health, State, check_all
from dref_django.monitoring.ref_fields import settle_owner
from dref_django.streams.hub import FeedStatus, get_hub

RAFT: Final = "raft"
LEVELS = {checks.INFO: "note", checks.WARNING: "warning", checks.ERROR: "error"}


def health(layout: Layout, request: HttpRequest) -> HttpResponse:
    rights.demand(rights.may_see_refs(request))
    return layout.render("health.html", {"title": _("Health"), "rows": [_row(each) for each in check_all()]})


def accept_store(layout: Layout, request: HttpRequest) -> HttpResponse:
    rights.demand(rights.may(request, rights.CHANGE))
    if request.method != "POST":
        return HttpResponseNotAllowed(["POST"])
    action = layout.action("", layout.url("health"))
    backend = backends.get_backend(layout.using)
    try:
        find_loss(backend)  # if the backend is down already, nothing is changed
        with (
            action.recorded(f"backend {layout.using}", "Accepted another store"),
            after_first_change("The data loss may have been accepted. Run `manage.py dref accept` to finish."),
        ):
            loss = accept(backend, request.POST.get("store", ""))
            settle_owner(layout.using)  # also without a loss: an earlier attempt may have ended before this line
            if loss is None:
                raise NothingDone
    except NothingDone:
        return action.not_done(_("There is nothing to accept any more."), messages.INFO)
    except Conflict as error:
        return action.not_done(str(error), messages.ERROR)
    return action.done(_("The store was accepted."))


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
