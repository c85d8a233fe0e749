"""`manage.py dref logs` lists the logs; `dref log NAME` prints, follows, appends to and clears one."""

import argparse
import json
import sys
from collections.abc import Callable, Generator
from contextlib import closing, nullcontext, suppress
from datetime import UTC, datetime
from itertools import islice
from typing import Any, Final

from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.core.management.color import Style

from dref_django.core.parsing import bare
from dref_django.exceptions import InvalidValue
from dref_django.inputs.reader import read_text
from dref_django.logs import catalog
from dref_django.logs.bounds import SECOND
from dref_django.logs.events import Event, position_in
from dref_django.logs.internal import declaration_of, read_lazily
from dref_django.logs.log import Log, declared_logs, known_log

from .console import exits
from .console.arguments import add_json, add_using, add_yes, confirm, duration_from
from .console.lookup import add_prefix, note_if_none, prefix_of, why_unknown
from .console.printing import to_json_or_repr, value_record, write_json, write_table
from .console.terminal import Printable, one_line

LAST: Final = 20
"""How many of the newest events are printed, unless the arguments say where to begin."""


class LogsCommand(BaseCommand):
    help = "Lists the logs whose names begin with a prefix, including declared ones without events."

    def add_arguments(self, parser: CommandParser) -> None:
        add_prefix(parser)
        add_using(parser)
        add_json(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        rows: list[tuple[Any, ...]] = []
        prefix = prefix_of(options["prefix"], self.stderr)
        for name in catalog.names(prefix, options["using"]):
            record: dict[str, Any] = {"name": name}
            try:
                info = catalog.log_for(name, options["using"]).info()
            except InvalidValue as error:
                record["error"] = str(error)
                rows.append((name, "", "", "", "", "<damaged>"))
            else:
                keep, max_bytes, ttl = info.bounds
                record |= {"count": info.count, "size": info.bytes, "changed": _utc(info.changed)}
                record |= {"first": info.first and str(info.first), "last": str(info.last)}
                record |= {"keep": keep or None, "max_bytes": max_bytes or None, "ttl": ttl / SECOND or None}
                rows.append((name, info.count, info.last.number, _utc(info.changed), info.bytes, str(info.bounds)))
            if options["json"]:
                write_json(self.stdout, record)
        note_if_none(rows, prefix, self.stderr)
        if not options["json"]:
            write_table(self.stdout, ("NAME", "EVENTS", "LAST", "CHANGED (UTC)", "BYTES", "KEEPS"), rows)


class LogCommand(BaseCommand):
    help = "Prints or follows the events of a log, appends one, or clears it."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", help="the log's name")
        do = parser.add_mutually_exclusive_group()
        do.add_argument("--last", type=_whole(0), metavar="N", help=f"begin with the last N events (default: {LAST})")
        do.add_argument("--after", metavar="POSITION", help="begin after this position")
        do.add_argument("--all", action="store_true", help="begin with the oldest event")
        do.add_argument("--append", metavar="VALUE", help="append an event, in the value format of `dref set`")
        do.add_argument("--clear", action="store_true", help="remove all events; event numbers are not reset")
        do.add_argument("--delete", action="store_true", help="remove the log, even if it is damaged")
        parser.add_argument("--follow", action="store_true", help="then print each new event, until Ctrl-C")
        parser.add_argument("--count", type=_whole(1), metavar="N", help="exit after this many lines")
        parser.add_argument(
            "--timeout", type=duration_from(0), help="--follow: exit after this many seconds without an event"
        )
        parser.add_argument("--text", action="store_true", help="--append: take the value as plain text")
        parser.add_argument("--new", action="store_true", help="allow a log that is neither declared nor stored")
        add_yes(parser)
        add_using(parser)
        add_json(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        is_change = options["append"] is not None or options["clear"] or options["delete"]
        if is_change and options["follow"]:
            raise CommandError("--follow cannot be combined with a change.", returncode=exits.USAGE)
        if (options["clear"] or options["delete"]) and options["count"] is not None:
            raise CommandError("--clear and --delete remove all events, and take no --count.", returncode=exits.USAGE)
        log = catalog.log_for(options["name"], options["using"])
        if not options["new"] and (doubt := doubt_about_log(log)):
            if not options["follow"]:
                hint = "" if options["append"] is None else " Use --new to create it."
                raise CommandError(doubt + hint, returncode=exits.USAGE if is_change else exits.NO)
            self.stderr.write(f"Warning: {doubt} Waiting for its first event.")
        if options["append"] is not None:
            value = json.dumps(options["append"]) if options["text"] else options["append"]
            self._append(log, value, options["json"])
        elif options["clear"]:
            confirm(f"Remove all {log.info().count:,} events of the log {log.name!r}?", options, self.stderr)
            log.clear()
        elif options["delete"]:
            confirm(f"Delete the log {log.name!r} with all its events?", options, self.stderr)
            log.delete()
        else:
            with suppress(KeyboardInterrupt) if options["follow"] else nullcontext():
                self._print(log, options)

    def _print(self, log: Log[Any], options: dict[str, Any]) -> None:
        with closing(_events(log, options)) as events:
            for event in islice(events, options["count"]):
                if options["json"]:
                    write_json(self.stdout, event_record(event))
                else:
                    self.stdout.write(event_line(self.style, event))
                self.stdout.flush()

    def _append(self, log: Log[Any], text: str, as_json: bool) -> None:
        position = log.append(read_text(log.name, declaration_of(log).type_, text))
        if as_json:
            write_json(self.stdout, {"position": str(position), "number": position.number})
        else:
            self.stdout.write(str(position))


def _events(log: Log[Any], options: dict[str, Any]) -> Generator[Event[Any]]:
    """Yields the events that the options select. Reads them in chunks, so that a log of any size can be printed."""
    try:
        after = None if options["after"] is None else position_in(log.name, options["after"])
    except ValueError as error:
        raise CommandError(f"--after: {error}", returncode=exits.USAGE) from error
    last = LAST if options["last"] is None else options["last"]
    if after or options["all"]:
        last = None
    if options["follow"]:
        with log.follow(after=after, last=last, timeout=options["timeout"]) as follower:
            yield from follower
        return
    yield from read_lazily(log, after, last)


def event_line(style: Style, event: Event[Any]) -> str:
    position = style.MIGRATE_LABEL(str(event.position))
    return Printable(f"{_utc(event.when):%Y-%m-%d %H:%M:%S} {position} {_value(style, event)}")


def _value(style: Style, event: Event[Any]) -> str:
    if event.gap:
        return style.WARNING("(events up to here were missed)")
    try:
        return style.SUCCESS(to_json_or_repr(event.value))
    except InvalidValue as error:
        return style.ERROR(one_line(f"<{error}>"))


def event_record(event: Event[Any]) -> dict[str, Any]:
    position = event.position
    record = {"position": str(position), "number": position.number, "when": _utc(event.when), "gap": event.gap}
    return record if event.gap else record | value_record(lambda: event.value)


def _utc(time: datetime | None) -> datetime | None:
    return time and time.astimezone(UTC)


def doubt_about_log(log: Log[Any]) -> str:
    """Returns a message that says why the log's name may be a typing error, or "" if it is declared or stored."""
    if known_log(log.name, log.using) or catalog.is_stored(log.name, log.using):
        return ""
    return why_unknown("log", log.name, log.using, declared_logs, stored=catalog.stored_names(using=log.using))


def _whole(least: int) -> Callable[[str], int]:
    def count(text: str) -> int:
        if not least <= (value := int(bare(text))) <= sys.maxsize:
            raise argparse.ArgumentTypeError(f"must be a whole number, {least} or more, not {text}")
        return value

    return count
