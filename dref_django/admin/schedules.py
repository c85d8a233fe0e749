"""The admin's page of schedules: when each is due and how its runs ended; the buttons that change them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from django.contrib import messages
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from dref_django.schedules import records, undeclared
from dref_django.schedules.rules import Run

from . import rights
from .audit import NothingDone, recorded
from .layout import Layout


class ScheduleAction(NamedTuple):
    act: Callable[[str, str], bool]
    """Performs the action, given the schedule's name and the username. Returns whether anything was changed."""
    trace: str
    done: str
    refused: str


ACTIONS: Final = {
    "pause": ScheduleAction(
        records.pause,
        "It was paused.",
        gettext_noop("The schedule %(name)s was paused."),
        gettext_noop("The schedule %(name)s is already paused. Nothing was done."),
    ),
    "resume": ScheduleAction(
        records.resume,
        "It was resumed.",
        gettext_noop("The schedule %(name)s was resumed."),
        gettext_noop("The schedule %(name)s is not paused. Nothing was done."),
    ),
    "run": ScheduleAction(
        records.run_now,
        "It will run as soon as a scheduler is free.",
        gettext_noop("The schedule %(name)s will run as soon as a scheduler is free."),
        gettext_noop("The schedule %(name)s is paused or already about to run. Nothing was done."),
    ),
    "reset": ScheduleAction(
        records.reset_times,
        "Reset to the declared times.",
        gettext_noop("The schedule %(name)s was reset to its declared times."),
        gettext_noop("The schedule %(name)s already uses its declared times. Nothing was done."),
    ),
}


def listing(layout: Layout, request: HttpRequest) -> HttpResponse:
    rights.demand(rights.may_see_refs(request))
    if request.method == "POST" and request.POST.get("action") == "forget":
        rights.demand(rights.may(request, rights.DELETE))
        return _forget(layout, request)
    if request.method == "POST":
        rights.demand(rights.may(request, rights.CHANGE))
        return _act(layout, request)
    prefix = request.GET.get("q", "")
    try:
        rows = [_row(layout, each) for each in records.statuses(layout.using) if each.schedule.name.startswith(prefix)]
    except (ImportError, ValueError) as error:  # an invalid timetable, which `manage.py check` reports as well
        return layout.error_page(error)
    schedulers = [f"{info.host} pid {info.pid}" for info in records.schedulers(layout.using)]
    left = [each for each in undeclared.find(layout.using) if each.name.startswith(prefix)]
    context = {"title": _("Schedules"), "prefix": prefix, "rows": rows, "hosts": schedulers, "leftovers": left}
    return layout.render("schedules.html", context)


def _row(layout: Layout, status: records.ScheduleStatus) -> dict[str, Any]:
    last = status.last
    return {
        "status": status,
        "when": status.schedule.timetable.words,
        "times_url": layout.url("schedule_times", name=status.schedule.name),
        "last": [] if last is None else [(last, _seconds(last))],
        "others": [run for run in reversed(status.state.runs) if run is not last],
    }


def _seconds(run: Run) -> float | None:
    return None if run.ended is None else (run.ended - run.started).total_seconds()


def _act(layout: Layout, request: HttpRequest) -> HttpResponse:
    name, action = request.POST.get("name", ""), ACTIONS.get(request.POST.get("action", ""))
    if action is None:
        raise Http404("there is no such action")
    try:
        with recorded(request, f"schedule {name}", action.trace):
            if not action.act(name, str(request.user.get_username())):
                raise NothingDone
        messages.success(request, _(action.done) % {"name": name})
        if action.act is records.run_now and (run := records.holding_up(name)) is not None:
            messages.warning(request, _("It waits for the run on %(host)s to end.") % {"host": run.host})
    except NothingDone:
        messages.warning(request, _(action.refused) % {"name": name})
    except LookupError as error:
        raise Http404(str(error)) from error
    return HttpResponseRedirect(layout.url("schedules", q=request.GET.get("q", "")))


def _forget(layout: Layout, request: HttpRequest) -> HttpResponse:
    name = request.POST.get("name", "")
    try:
        with recorded(request, f"schedule {name}", "It was forgotten."):
            if not undeclared.forget(name, request.user.get_username(), layout.using):
                raise NothingDone
        messages.success(request, _("The schedule %(name)s was forgotten.") % {"name": name})
    except NothingDone:
        refused = _("The schedule %(name)s is still declared or already forgotten. Nothing was done.")
        messages.warning(request, refused % {"name": name})
    return HttpResponseRedirect(layout.url("schedules", q=request.GET.get("q", "")))
