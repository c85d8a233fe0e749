"""Arguments that several subcommands share."""

import argparse
import getpass
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from django.core.management.base import CommandError, CommandParser, OutputWrapper
from django.db import connections

from dref_django.backends import settings as conf
from dref_django.core.clock import MAX_SECONDS
from dref_django.core.durations import EXAMPLES
from dref_django.core.names import grouped
from dref_django.core.parsing import as_seconds, bare
from dref_django.exceptions import InvalidValue
from dref_django.inputs.reader import read_text
from dref_django.refs import catalog
from dref_django.refs.declared import declared_names
from dref_django.rollouts.names import refuse_attribute_name

from . import exits
from .lookup import why_unknown


def add_using(parser: CommandParser) -> None:
    parser.add_argument(
        "--using", default=conf.DEFAULT_ALIAS, metavar="ALIAS", help="an alias in DREF_BACKENDS (default: %(default)s)"
    )


def add_database(parser: CommandParser) -> None:
    parser.add_argument("--database", action="append", help="only rows of this alias of DATABASES; may be repeated")


def check_databases(chosen: list[str] | None) -> None:
    if unknown := set(chosen or ()) - set(connections):
        raise CommandError(f"--database {min(unknown)!r} is not an alias of DATABASES", returncode=exits.USAGE)


def add_json(parser: CommandParser) -> None:
    parser.add_argument("--json", action="store_true", help="print one JSON object per line")


def add_ref(parser: CommandParser) -> None:
    parser.add_argument("name", help="the ref's name")
    parser.add_argument("--group", help="the ref's group, if it has one")
    add_using(parser)
    add_json(parser)


def ref_name(options: dict[str, Any]) -> str:
    """Returns the ref's stored name. Raises `InvalidName` for the attribute of a flag that has another name."""
    name = grouped(options["name"], options["group"])
    refuse_attribute_name(name, options["using"])
    return name


def add_new(parser: CommandParser) -> None:
    parser.add_argument("--new", action="store_true", help="allow a name that is neither declared nor stored")


def confirmed_name(options: dict[str, Any], stderr: OutputWrapper) -> str:
    """Returns the ref's stored name. Without `--new`, an unknown name must be confirmed; scripts get only a warning."""
    doubt = doubt_about_name(options)
    if doubt and not _ask(f"{doubt} Create it?", stderr):
        stderr.write(f"Warning: {doubt} It is treated as a new ref; --new hides this warning.")
    return ref_name(options)


def doubt_about_name(options: dict[str, Any]) -> str:
    """Returns a message that says why the ref's name may be a typing error, or "" if it is known or `--new` is set."""
    name, using = ref_name(options), options["using"]
    if options["new"] or catalog.find(name, using=using) is not None:
        return ""
    return why_unknown("ref", name, using, declared_refs)


def declared_refs(using: str) -> list[str]:
    return declared_names(using=using)


def add_yes(parser: CommandParser) -> None:
    parser.add_argument("--yes", action="store_true", help="do not ask for confirmation")


def confirm(question: str, options: dict[str, Any], stderr: OutputWrapper) -> None:
    """Asks for confirmation unless `--yes` was given. Raises CommandError if the user declines or has no terminal."""
    if not options["yes"] and not _ask(question, stderr):
        raise CommandError(f"{question} Add --yes to confirm. Nothing was changed.", returncode=exits.USAGE)


def _ask(question: str, stderr: OutputWrapper) -> bool:
    """Asks a yes/no question. Returns True for yes, and False without a terminal; other answers end the command."""
    if not (sys.stdin and sys.stdin.isatty() and stderr.isatty()):
        return False
    stderr.write(f"{question} [y/N] ", ending="")
    stderr.flush()
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise CommandError("Nothing was changed.", returncode=exits.USAGE)
    return True


def duration_from(least: float) -> Callable[[str], float]:
    """Returns an argparse `type=` that parses a number or text such as "1h30m" as seconds; `least` is the minimum."""

    def parse(text: str) -> float:
        with suppress(ValueError):
            if least <= (seconds := float(as_seconds(bare(text)))) < MAX_SECONDS:
                return seconds
        raise argparse.ArgumentTypeError(
            f"seconds must be a number, {least:g} or more and under {MAX_SECONDS:,}, not {text}. {EXAMPLES}"
        )

    return parse


def whole_number(text: str) -> int:
    """An argparse `type=` that parses an integer as `dref set` does."""
    with suppress(ValueError):
        return int(text)  # `dref set` rejects some of its spellings, such as "1_000"
    try:
        number: int = read_text(repr(text), int, text)
    except InvalidValue as error:
        raise argparse.ArgumentTypeError(str(error)) from error
    return number


def user_name() -> str:
    """Returns the name of the system user who runs the command."""
    try:
        return getpass.getuser()
    except KeyError, OSError, ImportError:  # a container's user may have no name
        return "a user without a name"
