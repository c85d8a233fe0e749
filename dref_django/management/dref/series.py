"""`manage.py dref series` lists the series, or prints the points of one."""

from typing import Any, Final

from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.utils import timezone

from dref_django.exceptions import InvalidValue
from dref_django.series import catalog
from dref_django.series.buckets import STATISTICS
from dref_django.series.internal import read_series
from dref_django.series.reading import Query
from dref_django.series.series import declared_series
from dref_django.series.spans import span, spelt

from .console import exits
from .console.arguments import add_json, add_using
from .console.lookup import is_prefix, note_if_none, prefix_of, why_unknown
from .console.printing import write_json, write_table

POINTS: Final = 48
"""The maximum number of points that are printed if no step is given."""


class SeriesCommand(BaseCommand):
    help = "Lists the series whose names begin with a prefix, or prints the points of one."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", nargs="?", help='the series to print, or a prefix: shop. or "shop*" (default: all)')
        parser.add_argument("--window", help="how far back: 90m, 24h, 30d (default: a day)")
        parser.add_argument(
            "--step", help=f"the interval per line (default: a round interval that gives up to {POINTS} lines)"
        )
        add_using(parser)
        add_json(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        name, using = options["name"] or "", options["using"]
        if name and (listed := catalog.listed(name, using)).resolutions:
            self._show(listed, options)
        elif is_prefix(name):
            self._list(prefix_of(name, self.stderr), using, options["json"])
        else:
            doubt = why_unknown("series", name, using, declared_series, stored=catalog.sizes(using=using))
            raise CommandError(doubt, returncode=exits.NO)

    def _show(self, listed: catalog.Listed, options: dict[str, Any]) -> None:
        try:
            window = span("--window", options["window"] or listed.usual_window)
            step = options["step"] and span("--step", options["step"])
            query = Query(window, step, timezone.get_current_timezone(), POINTS)
            found = read_series(listed.series, query)
        except ValueError as error:
            raise CommandError(str(error), returncode=exits.USAGE) from error
        rows = list(zip(found.times(), *map(found.values, STATISTICS), strict=True))
        if options["json"]:
            for row in rows:
                write_json(self.stdout, dict(zip(("time", *STATISTICS), row, strict=True)))
            return
        heads = (f"TIME ({timezone.get_current_timezone_name()})", *map(str.upper, STATISTICS))
        rows.append(("all", *map(found.total, STATISTICS)))
        write_table(self.stdout, heads, [(*row[:3], row[3] and f"{row[3]:.8g}", *row[4:]) for row in rows])

    def _list(self, prefix: str, using: str, as_json: bool) -> None:
        rows = []
        for name, size in catalog.sizes(prefix, using).items():
            record: dict[str, Any] = {"name": name, "size": size}
            try:
                listed = catalog.listed(name, using)
                record["keep"], keeps = {spelt(step): spelt(keep) for step, keep in listed.resolutions}, listed.keep
            except InvalidValue as error:
                record["error"], keeps = str(error), "<damaged>"
            rows.append((name, keeps, size))
            if as_json:
                write_json(self.stdout, record)
        note_if_none(rows, prefix, self.stderr)
        if not as_json:
            write_table(self.stdout, ("NAME", "KEEPS", "BYTES"), rows)
