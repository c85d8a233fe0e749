"""`manage.py dref accept` ends the reports of a store that has lost values."""

from __future__ import annotations

import logging
from typing import Any

from django.core.management.base import BaseCommand, CommandParser

from dref_django import backends
from dref_django.backends.identity.comparison import accept
from dref_django.backends.identity.store_id import label
from dref_django.fields.databases import ownership

from .console.arguments import add_using, user_name

logger = logging.getLogger("dref_django")


class AcceptCommand(BaseCommand):
    help = "Goes on with a store that may have lost values, so that it is no longer reported. Restores nothing."

    def add_arguments(self, parser: CommandParser) -> None:
        add_using(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        alias = options["using"]
        loss = accept(backends.get_backend(alias))
        if loss is None:
            self.stdout.write(f"Nothing to accept: the store of {alias!r} is not reported to have lost values.")
            return
        ownership.settle(alias)
        extra = {"dref_event": "store_accepted", "dref_alias": alias, "dref_actor": user_name()}
        logger.warning("dref: a loss was accepted for back end %r by %s", alias, user_name(), extra=extra)
        how = "as it is" if loss.found == loss.expected else f"in place of {label(loss.expected)}"
        self.stdout.write(f"Accepted the store {loss.label} {how}.")
