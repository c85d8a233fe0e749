"""`manage.py dref list`, `get`, `set`, `add`, `delete` and `watch`: shows refs, and changes them."""

import json
import sys
from collections.abc import Iterator
from datetime import datetime
from itertools import islice
from typing import Any, Final

from django.core.management.base import BaseCommand, CommandError, CommandParser, OutputWrapper

from dref_django.core.commands import ABSENT, check_name
from dref_django.core.errors.caught_errors import raise_if_fatal
from dref_django.core.errors.partial_work import cause_of
from dref_django.core.names import grouped
from dref_django.exceptions import DRefError, InvalidValue, NotFound, OutcomeUnknown, Unavailable
from dref_django.monitoring import undeclared
from dref_django.refs import catalog
from dref_django.refs.history import acting
from dref_django.refs.ref import watch
from dref_django.rollouts.flag import flag_for, running_rollout
from dref_django.rollouts.names import refuse_attribute_name
from dref_django.streams.change import Change

from .console import exits
from .console.arguments import (
    add_json,
    add_new,
    add_ref,
    add_using,
    confirmed_name,
    declared_refs,
    duration_from,
    ref_name,
    user_name,
    whole_number,
)
from .console.lookup import add_prefix, is_prefix, note_if_none, prefix_of, why_unknown
from .console.printing import (
    duration,
    name_record,
    ref_record,
    shown_value,
    to_json_or_repr,
    value_record,
    write_json,
    write_table,
)
from .console.steps import MultiStepCommand
from .console.terminal import Printable, one_line

PAGE: Final = 500


class ListCommand(BaseCommand):
    help = "Lists the refs whose names begin with a prefix, including declared ones that were never set."

    def add_arguments(self, parser: CommandParser) -> None:
        add_prefix(parser)
        parser.add_argument("--values", action="store_true", help="also read the values")
        selection = parser.add_mutually_exclusive_group()
        selection.add_argument(
            "--undeclared", action="store_true", help="only stored refs that no code declares, without model fields"
        )
        selection.add_argument("--all", action="store_true", help="include dref_django's internal records")
        parser.add_argument("--limit", type=int, help="list at most this many refs")
        add_using(parser)
        add_json(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        heads = ["NAME", "CHANGED (UTC)", "SIZE", "TTL", *(["VALUE"] if options["values"] else [])]
        prefix = prefix_of(options["prefix"], self.stderr)
        find = _undeclared_refs if options["undeclared"] else _refs
        refs = islice(find(prefix, options), options["limit"])
        page = list(islice(refs, PAGE))
        if not options["undeclared"]:
            note_if_none(page, prefix, self.stderr)
        while page:
            if options["json"]:
                for ref in page:
                    write_json(self.stdout, ref_record(ref))
            else:
                write_table(self.stdout, heads, [_row(ref, options["values"]) for ref in page])
            page = list(islice(refs, PAGE))


def _refs(prefix: str, options: dict[str, Any]) -> Iterator[catalog.StoredRef]:
    """Yields the refs whose names begin with `prefix`. Reads them in chunks, so that any number can be listed."""
    chosen = {"values": options["values"], "reserved": options["all"], "using": options["using"]}
    limit, after = min(PAGE, options["limit"] or PAGE), ""
    while True:
        found, after = catalog.page(prefix, after, limit, **chosen)
        yield from found
        if not after:
            return


def _undeclared_refs(prefix: str, options: dict[str, Any]) -> Iterator[catalog.StoredRef]:
    using = options["using"]
    yield from undeclared.rolled_out_flags(prefix, using=using)
    after = ""
    while True:
        found, after = catalog.page(prefix, after, PAGE, using=using)
        found = undeclared.among(found, using=using)
        if options["values"]:
            found = catalog.with_values(found, largest=sys.maxsize)
        yield from found
        if not after:
            return


def _row(ref: catalog.StoredRef, values: bool) -> list[Any]:
    state = running_rollout(ref.name, ref.using) if ref.is_unset else ""
    changed = ref.changed or ("damaged" if ref.is_damaged else "never set")
    if state and (rollout := flag_for(ref.name, ref.using).rollout.get()):
        changed = "rolled out" if rollout.is_running() else f"rollout {rollout.why_not_running()}"
    row = [ref.label, changed, ref.size, duration(ref.left)]
    if values:
        row.append(state or shown_value(ref))
    return row


class GetCommand(BaseCommand):
    help = "Prints the value of a ref, or its declared default; exit code 1 when it has neither."

    def add_arguments(self, parser: CommandParser) -> None:
        add_ref(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        name, using = ref_name(options), options["using"]
        ref = catalog.find(name, using=using)
        if ref is None:
            self.stderr.write(why_unknown("ref", name, using, declared_refs, verdict="has no value"))
            sys.exit(exits.NO)
        if options["json"]:
            return write_json(self.stdout, ref_record(ref))
        try:
            self.stdout.write(to_json_or_repr(ref.value()))
        except (InvalidValue, NotFound) as error:
            self.stderr.write(str(error))
            sys.exit(exits.NO)
        if state := running_rollout(ref.name, ref.using):
            self.stderr.write(one_line(f"That is the flag's global value. The flag is {state}."))


def erase_history(name: str, using: str, stderr: OutputWrapper) -> bool:
    """Erases a ref's stored history if it is now declared with `history=0`, prints that, and returns whether it did.

    Call it after changing a ref.
    """
    was_erased = catalog.erase_unwanted_history(name, using=using)
    if was_erased:
        stderr.write(
            f"Erased the history of {catalog.label(name)!r}, because it is declared with history=0. "
            "Earlier backups still contain it."
        )
    return was_erased


class SetCommand(MultiStepCommand):
    help = "Sets the value of a ref, optionally only if a given version is stored."

    def add_arguments(self, parser: CommandParser) -> None:
        add_ref(parser)
        add_new(parser)
        parser.add_argument(
            "value", help='the value, as you would type it in a form: 49.90, Hello, yes, 2026-05-01; or JSON: {"a": 1}'
        )
        parser.add_argument("--text", action="store_true", help="take the value as plain text, without quotes")
        parser.add_argument("--ttl", type=duration_from(0.001), help="seconds until it is deleted (default: never)")
        condition = parser.add_mutually_exclusive_group()
        condition.add_argument("--if-version", type=int, metavar="N", help="only if the stored version is N")
        condition.add_argument("--if-absent", action="store_true", help="only if there is no value")

    def handle(self, *args: Any, **options: Any) -> None:
        name, using = confirmed_name(options, self.stderr), options["using"]
        text = json.dumps(options["value"]) if options["text"] else options["value"]
        data = catalog.encoded(name, text, using=using)
        expect = ABSENT if options["if_absent"] else options["if_version"]
        with acting(f"{user_name()} (shell)"):
            other = catalog.put(name, data, expect=expect, ttl=options["ttl"], using=using)
        if other is None:
            self.done = "The value was set, but an old history may still be stored. The next change erases it."
            erase_history(name, using, self.stderr)
            return
        if options["json"]:
            write_json(self.stdout, ref_record(other))
        what = "nothing is stored" if other.data is None else f"version {other.version} is stored: {shown_value(other)}"
        self.stderr.write(f"{options['name']!r} was not changed: {what}")
        sys.exit(exits.NO)


class AddCommand(BaseCommand):
    help = "Adds to a counter, atomically, and prints the sum; a negative amount subtracts."

    def add_arguments(self, parser: CommandParser) -> None:
        add_ref(parser)
        add_new(parser)
        parser.add_argument("amount", type=whole_number, nargs="?", default=1, help="default: %(default)s")

    def handle(self, *args: Any, **options: Any) -> None:
        name = confirmed_name(options, self.stderr)
        with acting(f"{user_name()} (shell)"):
            total = catalog.add(name, options["amount"], using=options["using"])
        try:
            erase_history(name, options["using"], self.stderr)
        except (Unavailable, OutcomeUnknown) as error:  # after an error, a script would add the amount again
            raise_if_fatal(error)
            self.stderr.write(
                "Warning: the amount was added, but an old history could not be erased. The next change erases it. "
                f"Cause: {cause_of(error)}"
            )
        if options["json"]:
            write_json(self.stdout, {"name": options["name"], "group": options["group"], "value": total})
        else:
            self.stdout.write(str(total))


class DeleteCommand(MultiStepCommand):
    help = "Deletes one ref, with its rollout if it is a flag, and prints the value that it had."

    def add_arguments(self, parser: CommandParser) -> None:
        add_ref(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        name = grouped(options["name"], options["group"])
        using = options["using"]
        catalog.refuse_reserved(name)
        (ref,) = catalog.find_all([name], using=using)
        rules = flag_for(name, using).rollout
        has_rules = catalog.find(rules.name, using=using) is not None
        # The history outlives a value that has expired or was deleted.
        if ref.version == ABSENT and not has_rules and not erase_history(name, using, self.stderr):
            refuse_attribute_name(name, using)  # only now: a value that was stored under that name can be deleted
            if catalog.find(name, using=using) is None:
                raise CommandError(why_unknown("ref", name, using, declared_refs), returncode=exits.USAGE)
            raise CommandError(f"{ref.label!r} has no stored value. Nothing was deleted.", returncode=exits.NO)

        record = ref_record(ref)
        with acting(f"{user_name()} (shell)"):
            # The rules go first: deleting the value of a flag that was switched off would resume its rollout.
            if has_rules:
                try:
                    record["rollout"] = str(rules.get())
                except InvalidValue as error:
                    record["rollout"] = f"<{error}>"
                rules.delete()
                self.done = "The rollout was deleted, but the value may still be stored. Run the command again."
                self.stderr.write(one_line(f"Deleted the rollout of {ref.label!r}: {record['rollout']}"))
            if ref.version != ABSENT and not catalog.remove(name, expect=ref.version, using=using):
                message = f"{ref.label!r} has just been changed, so its value was not deleted. Is it still in use?"
                raise CommandError(message, returncode=exits.NO)
        self.done = "The value was deleted, but its old history may still be stored. Run the command again."
        erase_history(name, using, self.stderr)

        if options["json"]:
            write_json(self.stdout, record)
        elif ref.version != ABSENT:
            self.stdout.write(shown_value(ref))


class WatchCommand(BaseCommand):
    help = "Prints the refs that match, then each change, until Ctrl-C."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("pattern", help='a name, or a name prefix such as shop. or "shop.*"')
        parser.add_argument("--count", type=int, help="exit after this many lines")
        parser.add_argument(
            "--timeout",
            type=duration_from(0),
            help="exit after this many seconds without a change (default: never)",
        )
        add_using(parser)
        add_json(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        pattern = self._pattern(options["pattern"], options["using"])
        with watch(pattern, using=options["using"], every=True, timeout=options["timeout"]) as stream:
            try:
                for count, change in enumerate(stream, 1):
                    if options["json"]:
                        write_json(self.stdout, _record(change))
                    else:
                        self.stdout.write(self._line(change))
                    self.stdout.flush()
                    if count == options["count"]:
                        break
            except KeyboardInterrupt:
                return

    def _pattern(self, given: str, using: str) -> str:
        """Returns the pattern to watch: `given`, with a star added if it looks like a prefix and no ref has that name.

        Any other name is watched as it is, even if it is not stored yet: a script may be waiting for it.
        """
        if prefix_of(given, self.stderr) != given:
            return given
        refuse_attribute_name(given, using)
        found, _ = catalog.page(given and check_name(given), limit=1, using=using)
        if found and found[0].name == given:
            return given
        if is_prefix(given):
            return given + "*"
        if found:
            self.stderr.write(
                f"Waiting for a ref called {given!r}. For all names with this prefix, watch {given + '*'!r}."
            )
        return given

    def _line(self, change: Change[Any]) -> str:
        name = self.style.MIGRATE_LABEL(catalog.label(change.name))
        gap = self.style.WARNING(" (changes before this one were missed)") if change.gap else ""
        return Printable(f"{datetime.now().astimezone():%H:%M:%S} {name} {self._value(change)}{gap}")

    def _value(self, change: Change[Any]) -> str:
        if change.deleted:
            return self.style.ERROR("deleted")
        try:
            return self.style.SUCCESS(to_json_or_repr(change.value))
        except DRefError as error:
            return self.style.ERROR(one_line(f"<{error}>"))


def _record(change: Change[Any]) -> dict[str, Any]:
    record = {**name_record(change.name), "version": change.version, "deleted": change.deleted, "gap": change.gap}
    return record if change.deleted else record | value_record(lambda: change.value)
