"""The admin's page for one consumer of a log, with actions such as skipping or retrying an event."""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from django.contrib import messages
from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from dref_django.admin import rights
from dref_django.admin.audit import NothingDone
from dref_django.admin.layout import Layout
from dref_django.exceptions import InvalidValue
from dref_django.logs.consumers import operations
from dref_django.logs.consumers.states import ConsumerState, states
from dref_django.logs.log import Log

from .logs import EVENTS, asking, log_in, shown

LONGEST_POSITION: Final = 60


class ConsumerAction(NamedTuple):
    act: Callable[[Log[Any], str, str, str], bool]
    """Performs the action, given the log, consumer name, form's position and username. False if nothing changed."""
    done: str
    permission: str = rights.CHANGE
    question: str = ""
    consequence: str = ""


ACTIONS: Final = {
    "skip": ConsumerAction(
        lambda log, name, position, user: operations.skip(log, name, position, actor=user),
        gettext_noop("The event %(position)s was dead-lettered."),
    ),
    "accept_gap": ConsumerAction(
        lambda log, name, position, user: operations.accept_gap(log, name, actor=user),
        gettext_noop("The consumer will continue after the gap."),
    ),
    "seek": ConsumerAction(
        lambda log, name, position, user: operations.seek(log, name, position, actor=user),
        gettext_noop("The consumer was moved to %(position)s."),
        question=gettext_noop("Move the consumer %(name)s to %(position)s?"),
        consequence=gettext_noop("Moving forward skips events. Moving back handles events again."),
    ),
    "retry": ConsumerAction(
        lambda log, name, position, user: operations.retry(log, name, [position], actor=user),
        gettext_noop("The event %(position)s will be retried."),
    ),
    "retry_all": ConsumerAction(
        lambda log, name, position, user: operations.retry(log, name, actor=user),
        gettext_noop("All dead-lettered events will be retried."),
    ),
    "discard": ConsumerAction(
        lambda log, name, position, user: operations.discard(log, name, [position], actor=user),
        gettext_noop("The event %(position)s was discarded."),
        rights.DELETE,
        gettext_noop("Discard the event %(position)s?"),
        gettext_noop("The consumer will never handle it."),
    ),
    "forget": ConsumerAction(
        lambda log, name, position, user: operations.forget(log, name, actor=user),
        gettext_noop("The consumer was forgotten."),
        rights.DELETE,
        gettext_noop("Forget the consumer %(name)s?"),
        gettext_noop("If it is declared again, it starts as a new consumer."),
    ),
}


def one(layout: Layout, request: HttpRequest) -> HttpResponse:
    rights.demand(rights.may_see_refs(request))
    if request.method == "POST":
        return _act(layout, request)
    log = log_in(layout, request)
    state = _state_in(request, log)
    if state is None:
        raise Http404(f"the log {log.name!r} has no such consumer")
    context = {
        "title": state.label,
        "state": state,
        "log_url": layout.url("log", name=log.name),
        "typed": request.GET.get("position", ""),
        "held_up": _held_up(state),
        "aside": _aside(request, state),
    }
    return layout.render("consumer.html", context)


def _state_in(request: HttpRequest, log: Log[Any]) -> ConsumerState | None:
    return next((each for each in states(log) if each.name == request.GET.get("consumer")), None)


def _held_up(state: ConsumerState) -> dict[str, Any] | None:
    """Returns template data for the event that a consumer fails or is stuck on; None if there is none or it is gone.

    The retry of a dead-lettered event does not count.
    """
    if state.failure is None and not (state.is_stuck and state.running and state.running.aside is None):
        return None
    return next((shown(each) for each in state.log.read(after=state.position, limit=1) if not each.gap), None)


def _aside(request: HttpRequest, state: ConsumerState) -> list[dict[str, Any]]:
    try:
        waiting = operations.set_aside(state.log, state.name) if state.aside else []
    except (InvalidValue, LookupError) as error:
        messages.error(request, str(error))
        return []
    return [shown(each.event) | {"failure": each.failure} for each in waiting[:EVENTS]]


def _act(layout: Layout, request: HttpRequest) -> HttpResponse:
    button = ACTIONS.get(request.POST.get("action", ""))
    if button is None:
        raise Http404("there is no such action")
    rights.demand(rights.may(request, button.permission))
    log_name = request.GET.get("name", "")
    name = request.GET.get("consumer", "")
    position = request.POST.get("position", "").strip()
    typed = position[:LONGEST_POSITION] if button is ACTIONS["seek"] else ""  # it stays in the input unless it is used
    action = layout.action(name, layout.url("consumer", name=log_name, consumer=name, position=typed))
    try:
        state = _state_in(request, log_in(layout, request))
    except Http404:  # a log without events is gone with its last consumer
        state = None
    if state is None:
        action.back = layout.url("logs")
        return action.not_done(_("The consumer %(name)s does not exist. Nothing was done.") % {"name": name})
    words = {"name": state.label, "position": "".join(filter(str.isprintable, position[:LONGEST_POSITION]))}
    if button.question and "sure" not in request.POST:
        return asking(layout, request, _(button.question) % words, _(button.consequence), action.back)
    try:
        with action.recorded(f"consumer {state.label}", button.done % words):
            if not button.act(state.log, state.name, position, request.user.get_username()):
                raise NothingDone
    except NothingDone:
        return action.not_done(_("This has already been done, or the consumer has moved on. Nothing was done."))
    except (LookupError, ValueError) as error:
        return action.not_done(_("Nothing was done: %(reason)s") % {"reason": error}, messages.ERROR)
    action.back = layout.url("consumer", name=log_name, consumer=name)
    if button is ACTIONS["forget"]:
        action.back = layout.url("logs")
    return action.done(_(button.done) % words)
