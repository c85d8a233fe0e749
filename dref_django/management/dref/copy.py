"""`manage.py dref copy --from redis --to postgres`: copies all refs to another back end, while the site runs."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any, cast

from django.core.management.base import BaseCommand, CommandError, CommandParser

from dref_django import backends
from dref_django.backends import Backend
from dref_django.backends import settings as conf
from dref_django.backends.recipes import new_idempotency_key, pages
from dref_django.core.commands import Add, Data, Delete, Expire, Row, Scan, Status, Write
from dref_django.core.names import GROUP_SEPARATOR
from dref_django.exceptions import DRefError
from dref_django.locks import presence_publisher

from . import exits
from .arguments import number


class Copy(BaseCommand):
    help = "Copies all refs, fields and histories to another back end, and follows their changes until Ctrl-C."

    def add_arguments(self, parser: CommandParser) -> None:
        where = "an alias of DREF_BACKENDS, or a back end as in DREF_BACKEND"
        parser.add_argument("--from", dest="source", required=True, metavar="BACKEND", help=where)
        parser.add_argument("--to", dest="target", required=True, metavar="BACKEND", help=where)
        parser.add_argument("--once", action="store_true", help="copy, and do not follow changes")
        parser.add_argument("--interval", type=number(0.1, "seconds"), default=1.0, help="polling interval in seconds")
        parser.add_argument("--overwrite", action="store_true", help="copy even if the target has refs already")

    def handle(self, *args: Any, **options: Any) -> None:
        source, target = _backend(options["source"]), _backend(options["target"])
        if not options["overwrite"] and next(_rows(target), None) is not None:
            raise CommandError(
                f"{options['target']!r} has refs already; --overwrite replaces those of the same name.",
                returncode=exits.USAGE,
            )
        copier = Copier(source, target)
        try:
            while True:
                if changed := copier.refresh():
                    self.stdout.write(f"{changed} copied, {len(copier.copied)} in all")
                    self.stdout.flush()
                if options["once"]:
                    return
                time.sleep(options["interval"])
        except KeyboardInterrupt:
            return
        finally:
            source.close()
            target.close()


def _backend(name: str) -> Backend:
    configuration = conf.configuration(name) if name in conf.aliases() else conf.replacement(conf.DEFAULT_ALIAS, name)
    return backends.make_backend(configuration)


def _rows(backend: Backend) -> Iterator[Row]:
    """All entries except presence entries: those depend on leases, which are not copied."""
    for page in pages(backend, Scan(values=True)):
        for row in page:
            if not row.name.startswith(presence_publisher.GROUP + GROUP_SEPARATOR):
                yield row


class Copier:
    """Keeps the refs of `target` in sync with those of `source`.

    Integers are copied as differences after the first time: workers of a new release may be counting in the target
    while those of the old release still count in the source. For other values the last change wins.
    """

    def __init__(self, source: Backend, target: Backend) -> None:
        self._source, self._target = source, target
        self.copied: dict[str, Row] = {}
        """The rows as they were copied last. Only integers keep their data."""

    def refresh(self) -> int:
        """Copies the refs that have changed since the last call, and returns their number."""
        changed, found = 0, set()
        for row in _rows(self._source):
            found.add(row.name)
            before = self.copied.get(row.name)
            if before is None or row.version != before.version:
                self._copy(row, before)
                self.copied[row.name] = row if isinstance(row.data, int) else row._replace(data=None)
                changed += 1
        for name in self.copied.keys() - found:
            self._send(Delete(name, op=new_idempotency_key()))
            del self.copied[name]
            changed += 1
        return changed

    def _copy(self, row: Row, before: Row | None) -> None:
        if before is None or not isinstance(before.data, int) or not isinstance(row.data, int):
            self._send(Write(row.name, cast("Data", row.data), ttl=row.left, op=new_idempotency_key()))
            return
        self._send(Add(row.name, row.data - before.data, initial=before.data, op=new_idempotency_key()))
        if row.left is not None or before.left is not None:
            self._target.execute([Expire(row.name, row.left, new_idempotency_key())])  # it may have expired just now

    def _send(self, command: Add | Delete | Write) -> None:
        (reply,) = self._target.execute([command])
        if reply.status is not Status.APPLIED:
            raise DRefError(f"{command.name!r} could not be copied ({reply.status.name}); the copy has stopped.")
