"""`manage.py dref consumers` shows the progress of log consumers, and has actions for those that are stuck."""

import sys
from typing import Any, Final

from django.core.management.base import BaseCommand, CommandError, CommandParser

from dref_django.exceptions import InvalidValue
from dref_django.logs import catalog
from dref_django.logs.consumers import operations
from dref_django.logs.consumers.checkpoints import Failure, stored_names
from dref_django.logs.consumers.declared import consumers_of
from dref_django.logs.consumers.states import ConsumerState, counted, states
from dref_django.logs.log import Log

from .console import exits
from .console.arguments import add_json, add_using, add_yes, confirm, user_name
from .console.lookup import add_prefix, note_if_none, prefix_of, refuse_prefix, why_unknown
from .console.printing import duration, write_json, write_table
from .console.terminal import one_line
from .consume import declared_labels
from .logs import doubt_about_log, event_line, event_record

HEADS: Final = ("NAME", "AT", "LAG", "BEHIND", "ASIDE", "HOLDER", "STATE")
NOTHING_TO_DO: Final = {
    "skip": "is not failing or running, or no longer at that event",
    "accept_gap": "has not stopped at a gap",
    "seek": "is already at that position",
    "aside": "has no dead-lettered events",
    "retry": "has no such dead-lettered event",
    "discard": "has no such dead-lettered event",
    "forget": "was changed in the meantime",
}
"""For each action, the message that is shown (with exit code 1) when it had nothing to do."""


class ConsumersCommand(BaseCommand):
    help = "Lists the consumers of logs with their lag and failures; skips events, moves and forgets consumers."

    def add_arguments(self, parser: CommandParser) -> None:
        add_prefix(parser)
        do = parser.add_mutually_exclusive_group()
        do.add_argument("--skip", metavar="NAME", help="dead-letter the failing event; NAME is log:consumer")
        do.add_argument(
            "--accept-gap", metavar="NAME", help="let a consumer continue after the events that it has missed"
        )
        do.add_argument(
            "--seek", nargs=2, metavar=("NAME", "TO"), help="move a consumer to oldest, newest or a position"
        )
        do.add_argument("--aside", metavar="NAME", help="print the dead-lettered events")
        do.add_argument("--retry", metavar="NAME", help="retry the dead-lettered events")
        do.add_argument("--discard", metavar="NAME", help="discard the dead-lettered events")
        do.add_argument(
            "--forget", metavar="NAME", help="delete the stored state of a consumer that is no longer declared"
        )
        parser.add_argument("--event", metavar="POSITION", help="with --skip, --retry or --discard: only this event")
        add_yes(parser)
        add_using(parser)
        add_json(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        action = next((each for each in NOTHING_TO_DO if options[each] is not None), None)
        if options["event"] is not None and action not in ("skip", "retry", "discard"):
            raise CommandError("--event requires --skip, --retry or --discard.", returncode=exits.USAGE)
        if action is None:
            return self._list(prefix_of(options["prefix"], self.stderr), options["using"], options["json"])
        refuse_prefix(options, "Name a consumer with its log, as in orders:billing.")
        label = options["seek"][0] if action == "seek" else options[action]
        log, name = _named(label, options["using"])
        try:
            is_done = self._act(action, log, name, options)
        except (LookupError, ValueError) as error:
            raise CommandError(f"{str(error).rstrip('.')}.", returncode=exits.USAGE) from error
        if not is_done:
            self.stderr.write(f"The consumer {label!r} {NOTHING_TO_DO[action]}. Nothing was changed.")
            sys.exit(exits.NO)
        return None

    def _act(self, action: str, log: Log[Any], name: str, options: dict[str, Any]) -> bool:
        actor, event = f"{user_name()} (shell)", options["event"]
        events = None if event is None else [event]
        match action:
            case "skip":
                return operations.skip(log, name, event, actor=actor)
            case "accept_gap":
                return operations.accept_gap(log, name, actor=actor)
            case "seek":
                return operations.seek(log, name, options["seek"][1], actor=actor)
            case "retry":
                return operations.retry(log, name, events, actor=actor)
            case "discard":
                if events is None and (events := [each.event.position for each in operations.set_aside(log, name)]):
                    confirm(f"Permanently discard {counted(len(events))}?", options, self.stderr)
                return operations.discard(log, name, events or None, actor=actor)
            case "forget":
                return operations.forget(log, name, actor=actor)
            case _:
                return self._print_aside(log, name, options["json"])

    def _print_aside(self, log: Log[Any], name: str, as_json: bool) -> bool:
        waiting = operations.set_aside(log, name)
        for each in waiting:
            if as_json:
                write_json(self.stdout, event_record(each.event) | {"failure": _failure(each.failure)})
            else:
                self.stdout.write(event_line(self.style, each.event))
                self.stdout.write(one_line(f"    on {each.failure.host}: {each.failure.error}"))
        return bool(waiting)

    def _list(self, prefix: str, using: str, as_json: bool) -> None:
        found: list[ConsumerState] = []
        damaged: list[str] = []
        for name in catalog.names(using=using):
            if name.startswith(prefix) or prefix.startswith(f"{name}:"):
                try:
                    found += [each for each in states(catalog.log_for(name, using)) if each.label.startswith(prefix)]
                except InvalidValue as error:
                    damaged.append(str(error))
        if as_json:
            for state in found:
                write_json(self.stdout, _record(state))
        elif found:
            write_table(self.stdout, HEADS, map(_row, found))
        elif not prefix:
            self.stdout.write("There are no consumers.")
        note_if_none(found or damaged, prefix, self.stderr)
        for problem in [*damaged, *(problem for state in found for problem in state.problems)]:
            self.stderr.write(one_line(f"{problem[0].upper()}{problem[1:].rstrip('.')}."))
        if damaged or any(state.problems for state in found if state.declared):
            sys.exit(exits.NO)


def _named(label: str, using: str) -> tuple[Log[Any], str]:
    log_name, _, name = label.rpartition(":")
    if not log_name or not name:
        raise CommandError(
            f"Name a consumer with its log, as in orders:billing, not {label!r}.", returncode=exits.USAGE
        )
    log = catalog.log_for(log_name, using)
    stored = stored_names(log)
    if name in stored or name in consumers_of(log):
        return log, name
    if stored or not (doubt := doubt_about_log(log)):
        doubt = why_unknown("consumer", label, using, declared_labels, stored=[f"{log_name}:{each}" for each in stored])
    raise CommandError(doubt, returncode=exits.USAGE)


def _row(state: ConsumerState) -> tuple[Any, ...]:
    marks = {
        "STOPPED": state.stopped,
        "FAILING": state.failure,
        "STUCK": state.is_stuck,
        "LATE": state.is_late,
        "not running": state.declared and state.holder is None,
        "not declared": not state.declared,
    }
    holder = "nobody" if state.holder is None else f"{state.holder.host} pid {state.holder.pid}"
    at, behind = state.position and state.position.number, duration(state.lag_seconds if state.lag else None)
    shown = ", ".join(mark for mark, applies in marks.items() if applies) or "ok"
    return (state.label, at, state.lag, behind, state.aside, holder, shown)


def _record(state: ConsumerState) -> dict[str, Any]:
    return {
        "log": state.log.name,
        "name": state.name,
        "declared": state.declared,
        "position": state.position and str(state.position),
        "lag": state.lag,
        "lag_seconds": state.lag_seconds,
        "holder": state.holder and {"host": state.holder.host, "pid": state.holder.pid, "since": state.holder.since},
        "failure": state.failure and _failure(state.failure),
        "gap": state.gap and str(state.gap),
        "aside": state.aside,
        "problems": state.problems,
    }


def _failure(failure: Failure) -> dict[str, Any]:
    return {**vars(failure), "position": str(failure.position)}
