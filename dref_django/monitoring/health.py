"""Reports the health of each back end, for load balancers, pages and `manage.py dref status`.

- READY: the back end answers, and watched values are up to date.
- STALE: it answers, but this process's listener is disconnected or catching up: `peek` and pages may show old values.
- LATE: it answers, but scheduled functions are not started at their times, on any host, or a run is stuck; or a
  consumer of a log is behind, failing or stopped.
- DEGRADED: it answers, but something needs an operator, such as a lost store or background work that fails.
- DOWN: it does not answer, or its tables do not fit this release: changes fail, and locks cannot be taken. Also a new
  host of the embedded cluster, until its node has taken its place.

    urlpatterns = [path("health/dref/", HealthView.as_view())]
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from http import HTTPStatus
from itertools import chain
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.http import HttpRequest, HttpResponseBase, JsonResponse
from django.views import View

from dref_django import backends
from dref_django.backends import Backend
from dref_django.backends import settings as conf
from dref_django.backends.memory import MemoryBackend
from dref_django.backups import unfinished
from dref_django.core.clock import Duration, any_seconds
from dref_django.core.commands import Read
from dref_django.core.names import grouped
from dref_django.core.supervisor import failures
from dref_django.core.views import endpoint
from dref_django.exceptions import DRefError
from dref_django.fields.mirror_flusher import reported_trouble
from dref_django.limits.catalog import why_failing
from dref_django.logs.catalog import why_unsupported
from dref_django.logs.consumers.states import counted, declared_states, why_stranded
from dref_django.schedules import records
from dref_django.streams.hub import FeedStatus, get_hub

TIMEOUT: Final = 2.0
"""Seconds to wait for the back end's answer."""
PROBE: Final = grouped("probe", "dref.health")
"""A name that is only read, never written."""
NAMED: Final = 5
"""A reason lists this many schedules or consumers by name and only counts the rest."""


class State(StrEnum):
    """From the best to the worst."""

    READY = "READY"
    DEGRADED = "DEGRADED"
    LATE = "LATE"
    STALE = "STALE"
    DOWN = "DOWN"


@dataclass(frozen=True, slots=True)
class Health:
    """The health of one back end, as this process sees it. `latency`: seconds for one read; None if it failed.

    `warnings` do not change the state: a probe that failed for them would take the remaining hosts out of service.
    """

    alias: str
    backend: str
    state: State
    reasons: tuple[str, ...]
    latency: float | None
    warnings: tuple[str, ...] = ()


def check(alias: str = conf.DEFAULT_ALIAS, *, timeout: Duration = TIMEOUT) -> Health:
    """Reads once from the back end and checks the listener. An unreachable server gives DOWN, not an exception."""
    timeout = any_seconds("timeout", timeout)
    try:
        backend = backends.get_backend(alias)
    except ImproperlyConfigured as error:
        return Health(alias, "", State.DOWN, (str(error),), None)
    kind = type(backend).__name__.removesuffix("Backend").lower()
    try:
        latency = ping(backend, timeout)
        backend.verify(min(timeout, backend.params.timeout))
    except DRefError as error:
        defaults = ("peek() returns defaults for what was never read",) if get_hub(backend).is_unreachable else ()
        return Health(alias, kind, State.DOWN, (str(error), *defaults), None)
    behind, set_aside = consumer_trouble(backend)
    found = {
        State.STALE: _why_stale(backend),
        State.LATE: (*why_late(backend), *behind),
        State.DEGRADED: (*why_degraded(backend, timeout), *set_aside),
    }
    state = next((state for state, reasons in found.items() if reasons), State.READY)
    warnings = backend.warnings(min(timeout, backend.params.timeout))
    return Health(alias, kind, state, tuple(chain(*found.values())), latency, warnings)


def why_degraded(backend: Backend, timeout: float = TIMEOUT) -> tuple[str, ...]:
    """Returns what needs an operator although the back end answers."""
    loss = None if backend.guard is None else backend.guard.loss(timeout)
    return (
        *([str(loss)] if loss else []),
        *failures(backend.params.alias),
        *why_partly_restored(backend, timeout),
        *reported_trouble(backend, timeout),
        *why_failing(backend, timeout),
        *why_unsupported(backend, timeout),
    )


def why_partly_restored(backend: Backend, timeout: float = TIMEOUT) -> tuple[str, ...]:
    try:
        marker = unfinished.unfinished_restore(backend, min(timeout, backend.params.timeout))
    except DRefError:  # `ping` reports a back end that does not answer
        return ()
    return () if marker is None else (unfinished.PROBLEM,)


def _why_stale(backend: Backend) -> tuple[str, ...]:
    hub = get_hub(backend)
    if not hub.listens or hub.status is FeedStatus.READY:
        return ()
    return (f"the listener is disconnected: {hub.trouble}" if hub.trouble else "watched values are being read again",)


def ping(backend: Backend, timeout: float = TIMEOUT) -> float:
    """Reads once and returns how many seconds that took. Raises `Unavailable` after `timeout` seconds."""
    started = time.monotonic()
    backend.execute([Read(PROBE)], timeout=min(timeout, backend.params.timeout))
    return time.monotonic() - started


def why_late(backend: Backend) -> tuple[str, ...]:
    """Returns the reasons why this process's declared schedules are not started on time. Ignores paused schedules."""
    alias, is_shared = backend.params.alias, not isinstance(backend, MemoryBackend)
    try:
        active = [each for each in records.statuses(alias) if not each.state.paused_by]
        nobody_runs = is_shared and bool(active) and not records.schedulers(alias)
    except (DRefError, ImportError, ValueError) as error:  # the last two: `manage.py check` reports the schedule
        return (f"it is not known whether schedules are started: {error}",)
    late = [each.schedule.name for each in active if each.is_late]
    unknown = [each.schedule.name for each in active if is_shared and not each.state.timetable]
    reasons = [f"{_listed(late)} should have been started"] if late else []
    stuck = [f"{each.schedule.name} on {each.stuck.host}" for each in active if each.stuck is not None]
    if stuck:
        reasons.append(f"the run of {_listed(stuck)} is stuck")
    if not_enqueued := [each.schedule.name for each in active if each.is_not_enqueued]:
        reasons.append(f"the task of {_listed(not_enqueued)} could not be enqueued")
    if nobody_runs:
        reasons.append("no host runs `manage.py dref schedule` or start_schedules()")
    elif unknown:
        reasons.append(
            f"no running scheduler knows {_listed(unknown)}: they have an older release, or do not import it"
        )
    return tuple(reasons)


def consumer_trouble(backend: Backend) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Returns why this process's declared consumers do not handle events in time, and which events need an operator."""
    try:
        found, stranded = declared_states(backend.params.alias), why_stranded(backend.params.alias)
    except DRefError as error:
        return (f"it is not known whether consumers keep up: {error}",), ()
    reasons = [problem for each in found for problem in each.problems]
    if len(reasons) > NAMED:
        reasons[NAMED:] = [f"and {len(reasons) - NAMED} more problems of consumers"]
    if not isinstance(backend, MemoryBackend) and (idle := [each.label for each in found if each.holder is None]):
        reasons.append(f"no host runs `manage.py dref consume` for {_listed(idle)}")
    set_aside = (f"consumer {each.label!r} has set {counted(each.aside)} aside" for each in found if each.aside)
    return tuple(reasons), (*set_aside, *stranded[:NAMED])


def _listed(names: list[str]) -> str:
    others = len(names) - NAMED
    return ", ".join(names[:NAMED]) + (f" and {others} more" if others > 0 else "")


def check_all(*, timeout: Duration = TIMEOUT) -> list[Health]:
    """Checks every back end in the settings, one after the other."""
    try:
        return [check(alias, timeout=timeout) for alias in conf.aliases()]
    except ImproperlyConfigured as error:
        return [Health(conf.DEFAULT_ALIAS, "", State.DOWN, (str(error),), None)]


def worst(found: list[Health]) -> State:
    return max((health.state for health in found), key=list(State).index, default=State.READY)


class HealthView(View):
    """GET answers {"state": ..., "backends": {alias: state}}; 503 when a back end is DOWN, else 200.

    Reasons may name hosts, so only users with `dref_django.view_ref` see them, or everybody with `details=True`.
    `stale_status`: the status code for STALE (200: old values are better than none). `late_status`: for LATE (200: this
    process is not the cause). `degraded_status`: for DEGRADED (200: the site keeps serving).
    `timeout`: seconds per back end. `LoginRequiredMiddleware` lets probes through, unless `details` is set.
    """

    details = False
    stale_status = HTTPStatus.OK
    late_status = HTTPStatus.OK
    degraded_status = HTTPStatus.OK
    timeout = TIMEOUT

    @classmethod
    def as_view(cls, **initkwargs: Any) -> Callable[..., HttpResponseBase]:
        view = endpoint(super().as_view(**initkwargs))
        if not initkwargs.get("details", cls.details):
            vars(view).setdefault("login_required", False)
        return view

    def get(self, request: HttpRequest) -> JsonResponse:
        found = check_all(timeout=self.timeout)
        codes = {State.READY: HTTPStatus.OK, State.LATE: self.late_status, State.STALE: self.stale_status}
        codes |= {State.DEGRADED: self.degraded_status, State.DOWN: HTTPStatus.SERVICE_UNAVAILABLE}
        user = getattr(request, "user", None)
        may_see = self.details or (user is not None and user.is_active and user.has_perm("dref_django.view_ref"))
        shown = {health.alias: _detailed(health) if may_see else health.state for health in found}
        body = {"state": worst(found), "backends": shown}
        response = JsonResponse(body, status=max((codes[each.state] for each in found), default=HTTPStatus.OK))
        response["Cache-Control"] = "no-store"
        return response


def _detailed(health: Health) -> dict[str, Any]:
    latency = None if health.latency is None else round(health.latency, 6)
    shown = {"state": health.state, "backend": health.backend, "reasons": health.reasons, "latency": latency}
    return shown | {"warnings": health.warnings} if health.warnings else shown
