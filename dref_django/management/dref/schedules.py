"""`manage.py dref schedule` starts schedules when they are due; `schedules` lists, pauses, resumes and runs them."""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable
from typing import Any, Final

from django.core.management.base import BaseCommand, CommandError, CommandParser

from dref_django import backends
from dref_django.monitoring.health import why_late
from dref_django.schedules import records
from dref_django.schedules.declared import schedules
from dref_django.schedules.rules import Run
from dref_django.schedules.scheduler import STOP_WITHIN, THREADS, Scheduler

from . import exits
from .arguments import add_json, number, user_name
from .printing import duration, write_json, write_table
from .signals import run_until_ended

HEADS = ("NAME", "WHEN", "NEXT (UTC)", "LAST (UTC)", "TOOK", "OUTCOME", "HOST")
ACTIONS: Final[dict[str, Callable[[str, str], bool]]] = {
    "pause": records.pause,
    "resume": records.resume,
    "run": records.run_now,
}
OF_RUN: Final = ("planned", "started", "ended", "outcome", "error", "host", "attempt", "actor")
"""The fields of a run that `--json` prints."""


class Schedule(BaseCommand):
    help = "Starts schedules when they are due, until it is ended. Run it on every host: each occurrence starts on one."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "--threads",
            type=int,
            default=THREADS,
            help="functions that may run at the same time for each back end (default: %(default)s)",
        )
        parser.add_argument(
            "--grace",
            type=number(0, "seconds"),
            default=STOP_WITHIN,
            help="seconds that running functions have to end after SIGTERM (default: %(default)g)",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        if options["threads"] < 1:
            raise CommandError("--threads must be 1 or more", returncode=exits.USAGE)
        used = sorted({schedule.using for schedule in schedules()})
        if not used:
            raise CommandError(
                "There are no schedules: declare them in the schedules.py of an app.", returncode=exits.NO
            )
        gc.collect()
        gc.freeze()  # else each full collection scans all modules again, which delays due schedules by 50 ms
        run_until_ended([Scheduler(using, threads=options["threads"], stop_within=options["grace"]) for using in used])


class Schedules(BaseCommand):
    help = "Lists the schedules: when each is due, how its last run ended and where; pauses, resumes and runs them."

    def add_arguments(self, parser: CommandParser) -> None:
        do = parser.add_mutually_exclusive_group()
        do.add_argument("--pause", metavar="NAME", help="start no occurrence of it until --resume")
        do.add_argument("--resume", metavar="NAME", help="start it again from now on")
        do.add_argument("--run", metavar="NAME", help="start it now, on a host that runs `dref schedule`")
        add_json(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        for action, act in ACTIONS.items():
            if (name := options[action]) is not None:
                return self._act(act, name)
        found = records.statuses()
        if options["json"]:
            for status in found:
                write_json(self.stdout, _record(status))
        elif found:
            write_table(self.stdout, HEADS, map(_row, found))
        else:
            self.stdout.write("There are no schedules.")
        used = sorted({status.schedule.using for status in found})
        reasons = [reason for alias in used for reason in why_late(backends.get_backend(alias))]
        for reason in reasons:
            self.stderr.write(f"Schedules are not started in time: {reason}.")
        if reasons:
            sys.exit(exits.NO)

    def _act(self, act: Callable[[str, str], bool], name: str) -> None:
        try:
            is_changed = act(name, user_name())
        except LookupError as error:
            raise CommandError(f"{error.args[0]}; `dref schedules` lists them.", returncode=exits.USAGE) from error
        if not is_changed:
            sys.exit(exits.NO)


def _row(status: records.Status) -> tuple[Any, ...]:
    last = status.last
    shown = ("", "", "never ran", "") if last is None else (last.started, _took(last), _outcome(last), last.host)
    paused = f"paused by {status.state.paused_by}" if status.state.paused_by else status.next
    when = status.schedule.timetable.words
    return (status.schedule.name, when, "LATE" if status.is_late else paused, *shown)


def _took(run: Run) -> str:
    return "" if run.ended is None else duration((run.ended - run.started).total_seconds())


def _outcome(run: Run) -> str:
    return f"{run.outcome}: {run.error}" if run.error else run.outcome


def _record(status: records.Status) -> dict[str, Any]:
    return {
        "name": status.schedule.name,
        "when": status.schedule.timetable.words,
        "next": status.next,
        "late": status.is_late,
        "paused_by": status.state.paused_by or None,
        "last": None if status.last is None else {each: getattr(status.last, each) for each in OF_RUN},
    }
