"""The admin's form for the times of a schedule. New times are saved only after their next runs were shown."""

from datetime import UTC, datetime
from functools import partial
from http import HTTPStatus
from typing import Any, Final

from django import forms
from django.contrib import messages
from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from dref_django import backends
from dref_django.admin import rights
from dref_django.admin.actions import Action
from dref_django.admin.audit import NothingDone
from dref_django.admin.layout import Layout
from dref_django.schedules import records
from dref_django.schedules.clock import BackendClock
from dref_django.schedules.declared import Schedule, find_schedule
from dref_django.schedules.overrides import Times, last_change, read_times, upcoming, zone_of
from dref_django.schedules.states import changed_times
from dref_django.schedules.timetable import Timetable

PREVIEWED: Final = 5
"""How many of the next runs are shown."""


class TimesForm(forms.Form):
    expression = forms.CharField(
        label=gettext_lazy("Times"),
        max_length=200,
        help_text=gettext_lazy('A cron line such as "0 3 * * mon-fri" or "@daily", or a period such as "@every 5m".'),
    )
    timezone = forms.CharField(
        label=gettext_lazy("Time zone"),
        max_length=100,
        required=False,
        help_text=gettext_lazy('For a cron line, such as "Europe/Berlin". Defaults to the time zone of the site.'),
    )

    timetable: Timetable

    def clean(self) -> None:
        if not self.errors:
            try:
                self.timetable = read_times(self.cleaned_data["expression"], self.cleaned_data["timezone"])
            except ValueError as error:
                raise forms.ValidationError(f"{error}.") from error


def form(layout: Layout, request: HttpRequest) -> HttpResponse:
    rights.demand(rights.may(request, rights.CHANGE))
    name = request.GET.get("name", "")
    action = layout.action(name, layout.url("schedules", q=request.GET.get("q", "")))
    schedule = find_schedule(name)
    if schedule is None or schedule.using != layout.using:
        return action.not_done(_("There is no schedule %(name)s. Nothing was done.") % {"name": name})
    try:
        declared = schedule.timetable
    except (ImportError, ValueError) as error:  # `manage.py check` reports it as well
        return layout.error_page(error)
    action.form_again = partial(_show_as_posted, layout, request, schedule)
    last = last_change(schedule, changed_times(layout.using).get())
    times = last if last and last.expression else None
    seen = last.at.isoformat() if last else ""
    posted = request.POST if request.method == "POST" else None
    entered = TimesForm(posted, initial=_initial(schedule, times))
    outdated = _("Somebody else has changed the times. Nothing was saved.")
    if entered.is_valid() and "save" in request.POST:
        if not entered.has_changed():  # a double click, or the declared times, which would override a later declaration
            return _unchanged(action)
        if request.POST.get("seen") != seen:
            messages.warning(request, outdated)
        elif request.POST.get("previewed") == entered.timetable.key:
            return _save(action, request, schedule, entered)
        else:
            messages.warning(request, _("Nothing was saved yet. Check the next runs below, then save."))
    elif request.POST.get("seen", seen) != seen:  # the page with the preview has the new `seen`
        messages.warning(request, outdated)
    now = BackendClock(backends.get_backend(layout.using)).now()
    context = {"times": times, "seen": seen, "declared": _preview(declared, now)}
    return layout.render("schedule_times.html", _context(layout, schedule, entered, now) | context)


def _show_as_posted(layout: Layout, request: HttpRequest, schedule: Schedule) -> HttpResponse:
    """Renders only the form, with the user's entries. It does not call the backend."""
    context = _context(layout, schedule, TimesForm(request.POST), datetime.now(UTC))
    context["seen"] = request.POST.get("seen", "")
    return layout.render("schedule_times.html", context, HTTPStatus.SERVICE_UNAVAILABLE)


def _context(layout: Layout, schedule: Schedule, entered: TimesForm, now: datetime) -> dict[str, Any]:
    return {
        "title": _("Times of a schedule"),
        "name": schedule.name,
        "form": entered,
        "preview": _preview(entered.timetable, now) if entered.is_valid() else None,
        "back": layout.current_action.back,
    }


def _initial(schedule: Schedule, times: Times | None) -> dict[str, str]:
    if times is not None:
        return {"expression": times.expression, "timezone": times.timezone}
    if schedule.every is not None:
        return {"expression": f"@every {schedule.every:.15g}s"}
    # A Celery crontab() is not shown as a cron line, because the same line would select other days.
    line = schedule.expression if isinstance(schedule.expression, str) else ""
    return {"expression": line, "timezone": zone_of(schedule)}


def _preview(timetable: Timetable, now: datetime) -> dict[str, Any]:
    return {
        "key": timetable.key,
        "words": timetable.words,
        "doubts": getattr(timetable, "doubts", ()),
        "runs": upcoming(timetable, now, PREVIEWED),
    }


def _save(action: Action, request: HttpRequest, schedule: Schedule, entered: TimesForm) -> HttpResponse:
    name = schedule.name
    try:
        with action.recorded(f"schedule {name}", f"Changed the times to: {entered.timetable.words}."):
            if not records.change_times_and_zone(name, str(request.user.get_username()), **entered.cleaned_data):
                raise NothingDone
    except NothingDone:
        return _unchanged(action)
    return action.done(_("The times of the schedule %(name)s were changed.") % {"name": name})


def _unchanged(action: Action) -> HttpResponse:
    text = _("The schedule %(name)s already uses these times. Nothing was done.")
    return action.not_done(text % {"name": action.name}, messages.INFO)
