"""A lock that visitors compete for: only its holder writes the report."""

from typing import Final

from django.http import HttpRequest, HttpResponse
from django.utils import timezone
from django.views.decorators.http import require_GET, require_POST

from dref_django import LockTimeout, lock

from . import jobs, refs
from .pages import back_to, page, visitor_of

RIVALS: Final = ("Ada", "Bruno", "Chiara")
STEPS: Final = 10
STEP: Final = 0.3  # seconds


@require_GET
def contest(request: HttpRequest) -> HttpResponse:
    return page(request, "lock", visitor=visitor_of(request), activities=refs.activity.get())


@require_POST
def report(request: HttpRequest) -> HttpResponse:
    if _may_try(request):
        jobs.start(write_report, visitor_of(request), "0s")
    return back_to("lock", request)


@require_POST
def rivals(request: HttpRequest) -> HttpResponse:
    if _may_try(request):
        for rival in RIVALS:
            jobs.start(write_report, rival, "15s")
    return back_to("lock", request)


def _may_try(request: HttpRequest) -> bool:
    visitor = visitor_of(request)
    if refs.tries.take(visitor):
        return True
    _note(f"{visitor} has reached the rate limit")
    return False


def write_report(name: str, timeout: str) -> None:
    try:
        with lock("demo.report", timeout=timeout, ttl="3s") as held:
            _note(f"{name} got the lock")
            for step in range(1, STEPS + 1):
                held.check()
                refs.report.set(refs.Report(name, 100 * step // STEPS), ttl="3s")
                jobs.pause(STEP)
            refs.report.delete()
            _note(f"{name} has finished")
    except LockTimeout:
        _note(f"{name} gave up: the lock is taken")


def _note(what: str) -> None:
    line = f"{timezone.now():%H:%M:%S %Z} {what}"

    def with_line(lines: list[str]) -> list[str]:
        return [line, *lines][: refs.ACTIVITIES]

    refs.activity.update(with_line)
