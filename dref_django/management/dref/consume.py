"""`manage.py dref consume` runs the consumers of logs."""

import os
import threading
from collections.abc import Sequence
from typing import Any, Final

from django.core.management.base import BaseCommand, CommandError, CommandParser

from dref_django import backends
from dref_django.backends import settings as conf
from dref_django.logs import discovery
from dref_django.logs.consumers.declared import Consumer, consumers
from dref_django.logs.consumers.worker import STOP_WITHIN, ConsumerWorkers

from .console import exits
from .console.arguments import duration_from
from .console.lookup import why_unknown
from .console.signals import run_until_ended
from .console.terminal import show_log

EXIT_WITHIN: Final = 10.0
"""Seconds after which the process is forced to exit if a handler still runs."""


class ConsumeCommand(BaseCommand):
    help = "Runs log consumers until stopped. Run it on any number of hosts: each consumer is active on one."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "names",
            nargs="*",
            metavar="NAME",
            help="the consumers to run, such as billing or orders:billing (default: all)",
        )
        parser.add_argument("--drain", action="store_true", help="exit after handling the existing events")
        parser.add_argument(
            "--grace",
            type=duration_from(0),
            default=STOP_WITHIN,
            help="seconds to wait for running handlers after SIGTERM (default: %(default)g)",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        for spec in discovery.not_imported() if options["verbosity"] else ():
            self.stderr.write(
                f"Note: {spec.name} mentions no Log or consumer, so it was not imported. If it declares some through "
                "other modules, import it in the ready() of its app."
            )
        chosen = _chosen(options["names"])
        workers = ConsumerWorkers(chosen, drain=options["drain"], stop_within=options["grace"])
        in_use = [backends.get_backend(each.log.using) for each in chosen]
        if any(each.is_process_local for each in in_use) and not conf.is_test_run():
            self.stderr.write("Warning: on the memory backend, this process sees no events of other processes.")
        show_log(options["verbosity"])
        run_until_ended([workers])
        busy = workers.busy.copy()
        if busy:
            _exit_soon()
        troubles = [
            each.trouble or f"consumer {each.consumer.label!r} did not stop within {options['grace']:g} s"
            for each in workers.workers
            if each.trouble or each in busy
        ]
        if troubles:
            raise CommandError(f"{'; '.join(troubles)}.", returncode=exits.NO)


def _chosen(names: Sequence[str]) -> list[Consumer]:
    declared = consumers()
    if not declared:
        raise CommandError("There are no consumers: declare them in the logs.py of an app.", returncode=exits.NO)
    for name in names:
        if not any(name in (each.name, each.label) for each in declared):
            known = declared_labels if ":" in name else _declared_names
            doubt = why_unknown("consumer", name, None, known, verdict="is not declared")
            raise CommandError(doubt, returncode=exits.USAGE)
    return [each for each in declared if not names or each.name in names or each.label in names]


def declared_labels(using: str) -> list[str]:
    return [each.label for each in consumers(using)]


def _declared_names(using: str) -> list[str]:
    return [each.name for each in consumers(using)]


def _exit_soon() -> None:
    """Starts a timer that forces the process to exit after `EXIT_WITHIN` seconds.

    At exit Python waits for the threads of executors, and a handler may hang in such a thread (`sync_to_async`).
    """
    timer = threading.Timer(EXIT_WITHIN, os._exit, [exits.NO])
    timer.daemon = True
    timer.start()
