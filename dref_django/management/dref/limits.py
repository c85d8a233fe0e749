"""`manage.py dref limits` lists the limits, and shows or resets the counts of one key."""

from typing import Any

from django.core.management.base import BaseCommand, CommandError, CommandParser

from dref_django import backends
from dref_django.backends.flows import drive
from dref_django.core.commands import check_name
from dref_django.limits import catalog
from dref_django.limits.limit import Limit, resetting

from .console import exits
from .console.arguments import add_json, add_using
from .console.lookup import is_prefix, note_if_none, prefix_of, why_unknown
from .console.printing import duration, write_json, write_table


class LimitsCommand(BaseCommand):
    help = "Lists the limits whose names begin with a prefix, or shows a key's usage of one limit."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", nargs="?", help='the limit, or a prefix: shop. or "shop*" (default: all)')
        parser.add_argument(
            "key", nargs="?", help='the key, such as an IP address or a user\'s primary key; "" for calls without a key'
        )
        parser.add_argument("--reset", action="store_true", help="reset the counts of this key")
        add_using(parser)
        add_json(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        name, key, using = options["name"] or "", options["key"], options["using"]
        backend = backends.get_backend(using)
        declared = catalog.limits(using)
        found = [each for each in declared if each.name == name]
        if key is not None and found:
            key = catalog.typed_key(found[0], key)
        if options["reset"]:
            if key is None:
                raise CommandError(
                    '--reset needs a limit and a key; use "" for calls without a key.', returncode=exits.USAGE
                )
            # also works for a limit that is created at run time
            if not drive(backend, resetting(backend, check_name(name), key)):
                doubt = "" if found else f" {_doubt(name, using)}"
                raise CommandError(f"The key {key!r} has no counts.{doubt}", returncode=exits.NO)
            if options["json"]:
                write_json(self.stdout, {"name": name, "key": key, "reset": True})
            else:
                self.stdout.write(f"The key {key!r} of {name} was reset.")
        elif found and key is not None:
            self._show(found, key, options["json"])
        elif found:
            self._list(found, name, options["json"])
        elif key is None and is_prefix(name):
            prefix = prefix_of(name, self.stderr)
            self._list([each for each in declared if each.name.startswith(prefix)], prefix, options["json"])
        else:
            raise CommandError(_doubt(name, using), returncode=exits.NO)

    def _list(self, found: list[Limit], prefix: str, as_json: bool) -> None:
        note_if_none(found, prefix, self.stderr)
        if as_json:
            for each in found:
                write_json(self.stdout, {"name": each.name, "rates": each.rates, "unavailable": each.unavailable})
            return
        width = max((len(each.name) for each in found), default=0)  # a table would cut the names that must be typed
        for each in found:
            self.stdout.write(f"{each.name:{width}}  {', '.join(each.rates)}  (unavailable: {each.unavailable})")
        if not found and not prefix:
            self.stdout.write("No limits are declared.")

    def _show(self, found: list[Limit], key: str, as_json: bool) -> None:
        usages = [usage for each in found for usage in each.usage(key)]
        if as_json:
            for usage in usages:
                write_json(self.stdout, {"key": key, **usage._asdict()})
            return
        rows = [(key, *usage[:3], duration(usage.retry_after or None)) for usage in usages]
        write_table(self.stdout, ("KEY", "RATE", "USED", "REMAINING", "REFUSES FOR"), rows)


def _doubt(name: str, using: str) -> str:
    return why_unknown(
        "limit", name, using, lambda alias: [each.name for each in catalog.limits(alias)], verdict="is not declared"
    )
