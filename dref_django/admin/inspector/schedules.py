"""The admin's page of schedules: when each is due and how its runs ended; the buttons that change them."""

from collections.abc import Callable
from datetime import datetime
from typing import Any, Final, NamedTuple

from django.contrib import messages
from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext as _

from dref_django.admin import rights
from dref_django.admin.audit import NothingDone
from dref_django.admin.layout import Layout
from dref_django.admin.search import Search
from dref_django.schedules import records, rules, undeclared
from dref_django.schedules.declared import find_schedule
from dref_django.schedules.rules import Run

PAGE: Final = 100


class Press(NamedTuple):
    """A press of one of a schedule's buttons."""

    name: str
    actor: str
    using: str
    seen: datetime | None
    """When the user requested their last run that the page knew to have started."""
    queued: datetime | None
    """When the run was requested that the page showed as queued."""


def listing(layout: Layout, request: HttpRequest) -> HttpResponse:
    rights.demand(rights.may_see_refs(request))
    if request.method == "POST":
        return _act(layout, request)
    search = Search(request)
    try:
        found = [each for each in records.statuses(layout.using) if search.matches(each.schedule.name)]
        shown = search.page(found, lambda each: each.schedule.name, PAGE)
        rows = [_row(layout, request, each) for each in shown]
    except (ImportError, ValueError) as error:  # an invalid timetable, which `manage.py check` reports as well
        return layout.error_page(error)
    context = {
        "title": _("Schedules"),
        "rows": rows,
        "hosts": [f"{info.host} pid {info.pid}" for info in records.schedulers(layout.using)],
        "leftovers": [each for each in undeclared.find(layout.using) if search.matches(each.name)],
        **search.context(),
    }
    return layout.render("schedules.html", context)


def _row(layout: Layout, request: HttpRequest, status: records.ScheduleStatus) -> dict[str, Any]:
    schedule, state, last = status.schedule, status.state, status.last
    return {
        "status": status,
        "when": schedule.timetable.words,
        "times_url": layout.url("schedule_times", name=schedule.name, q=request.GET.get("q", "")),
        "last": [] if last is None else [(last, _seconds(last))],
        "others": [run for run in reversed(state.runs) if run is not last],
        "in_the_way": rules.run_in_the_way(schedule, state),
        "seen": records.last_request(state, str(request.user.get_username())).isoformat(),
    }


def _seconds(run: Run) -> float | None:
    return None if run.ended is None else (run.ended - run.started).total_seconds()


def _act(layout: Layout, request: HttpRequest) -> HttpResponse:
    name, button = request.POST.get("name", ""), request.POST.get("action", "")
    rights.demand(rights.may(request, rights.DELETE if button == "forget" else rights.CHANGE))
    if button not in BUTTONS:
        raise Http404("there is no such action")
    action = layout.action(
        name, layout.url("schedules", q=request.GET.get("q", ""), after=request.GET.get("after", ""))
    )
    if button != "forget" and find_schedule(name) is None:  # a deploy may have removed it since the page was loaded
        return action.not_done(_("There is no schedule %(name)s. Nothing was done.") % {"name": name})
    perform, trace = BUTTONS[button]
    actor = str(request.user.get_username())
    press = Press(name, actor, layout.using, _moment(request, "seen"), _moment(request, "queued"))
    try:
        with action.recorded(f"schedule {name}", trace):
            text = perform(press)
    except NothingDone as refusal:
        return action.not_done(str(refusal), messages.INFO)
    return action.done(text)


def _pause(press: Press) -> str:
    before = records.store_pause(press.name, press.actor)
    if before is None:
        raise NothingDone(_("The schedule %(name)s is already paused. Nothing was done.") % {"name": press.name})
    text = _("The schedule %(name)s stays paused.") if before.paused_by else _("The schedule %(name)s was paused.")
    sentences = [text % {"name": press.name}]
    if any(each.is_manual for each in before.requests):
        sentences.append(_("Its requested run was cancelled."))
    if not all(each.is_manual for each in before.requests):
        sentences.append(_("A run that was already due waits for Resume."))
    return " ".join(sentences)


def _resume(press: Press) -> str:
    if not records.resume(press.name, press.actor):
        raise NothingDone(_("The schedule %(name)s is not paused. Nothing was done.") % {"name": press.name})
    return _("The schedule %(name)s was resumed.") % {"name": press.name}


def _run(press: Press) -> str:
    before = records.store_request(press.name, press.actor, press.seen)
    if before is None:
        text = _("A run of the schedule %(name)s is already queued, or has started at your request. Nothing was done.")
        raise NothingDone(text % {"name": press.name})
    sentences = [_("The schedule %(name)s will run as soon as a scheduler is free.") % {"name": press.name}]
    schedule = find_schedule(press.name)
    if schedule is not None and (run := rules.run_in_the_way(schedule, before)) is not None:
        sentences.append(_("It waits for the run on %(host)s to end.") % {"host": run.host})
    if before.paused_by:
        sentences.append(_("It stays paused."))
    return " ".join(sentences)


def _cancel(press: Press) -> str:
    if not records.cancel_request(press.name, press.actor, press.queued):
        text = _("That run of the schedule %(name)s has already started, or was cancelled. Nothing was done.")
        raise NothingDone(text % {"name": press.name})
    return _("The requested run of the schedule %(name)s was cancelled.") % {"name": press.name}


def _moment(request: HttpRequest, field: str) -> datetime | None:
    """Returns the time in a hidden input, or None if the form has none."""
    try:
        moment = datetime.fromisoformat(request.POST.get(field, ""))
    except ValueError:
        return None
    return moment if moment.tzinfo else None


def _reset(press: Press) -> str:
    if not records.reset_times(press.name, press.actor):
        text = _("The schedule %(name)s already uses its declared times. Nothing was done.")
        raise NothingDone(text % {"name": press.name})
    return _("The schedule %(name)s was reset to its declared times.") % {"name": press.name}


def _forget(press: Press) -> str:
    if not undeclared.forget(press.name, press.actor, press.using):
        text = _("The schedule %(name)s is still declared or already forgotten. Nothing was done.")
        raise NothingDone(text % {"name": press.name})
    return _("The schedule %(name)s was forgotten.") % {"name": press.name}


BUTTONS: Final[dict[str, tuple[Callable[[Press], str], str]]] = {
    "pause": (_pause, "It was paused."),
    "resume": (_resume, "It was resumed."),
    "run": (_run, "It will run as soon as a scheduler is free."),
    "cancel": (_cancel, "Its requested run was cancelled."),
    "reset": (_reset, "Reset to the declared times."),
    "forget": (_forget, "It was forgotten."),
}
"""Each button's function, and its text in the admin's log. A function returns its message, or raises `NothingDone`."""
