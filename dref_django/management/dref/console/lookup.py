"""Parses the name and prefix arguments of subcommands, and explains names that may be mistyped."""

from collections.abc import Callable, Iterable
from difflib import get_close_matches
from typing import Any, Final

from django.core.management.base import CommandError, CommandParser, OutputWrapper

from dref_django.backends import settings as conf
from dref_django.core.parsing import bare
from dref_django.refs.catalog import label

from . import exits

SUGGESTIONS: Final = 3
"""The maximum number of similar names that are suggested for an unknown name."""


def add_prefix(parser: CommandParser) -> None:
    parser.add_argument("prefix", nargs="?", default="", help='a name prefix, such as shop. or "shop.*" (default: all)')


def prefix_of(pattern: str, stderr: OutputWrapper) -> str:
    """Returns the pattern without its trailing star. Warns of characters that were probably not meant literally."""
    prefix = pattern.removesuffix("*")
    if bare(pattern) != pattern:
        stderr.write(f"Warning: the spaces, quotes or line break of {pattern!r} are part of the name.")
    elif "*" in prefix:
        stderr.write(f"Warning: * is a wildcard only at the end. The other one in {pattern!r} is part of the name.")
    return prefix


def note_if_none(found: object, prefix: str, stderr: OutputWrapper) -> None:
    """Writes a note if nothing was found for a prefix, because the prefix may be mistyped."""
    if prefix and not found:
        stderr.write(f"No name begins with {prefix!r}.")


def is_prefix(text: str) -> bool:
    """Whether an argument looks like a name prefix. Call it only if nothing has exactly that name."""
    return not text or text.endswith(("*", ".", ":", "/", "-", "_"))


def refuse_prefix(options: dict[str, Any], advice: str) -> None:
    """Raises CommandError with `advice` if a `prefix` argument was given. Only listings take one, not actions."""
    if options["prefix"]:
        raise CommandError(f"Unexpected argument {options['prefix']!r}. {advice}", returncode=exits.USAGE)


def why_unknown(
    kind: str,
    name: str,
    using: str | None,
    declared: Callable[[str], Iterable[str]],
    *,
    stored: Iterable[str] = (),
    verdict: str = "is neither declared nor stored",
) -> str:
    """Returns a message that says that `name` is unknown, and suggests similar names or the backend that has it.

    `declared(alias)` returns the names that this process declares on a backend. `using=None` means all backends.
    """
    subject, known = f"The {kind} {label(name)!r}", set(stored)
    for alias in conf.aliases():
        if using in (None, alias):
            known.update(declared(alias))
        elif name in declared(alias):
            return f"{subject} is on another backend: add --using {alias}."
    if similar := _similar(label(name), sorted(map(label, known))):
        return f"{subject} {verdict}. Did you mean {' or '.join(map(repr, similar))}?"
    return f"{subject} {verdict}."


def _similar(typed: str, known: list[str]) -> list[str]:
    """Returns a few known names that begin with `typed` or have it as their last part, or else similarly spelt ones."""
    typed = typed.strip().casefold()
    by_folded = {name.casefold(): name for name in known}
    endings = (f".{typed}", f":{typed}", f"/{typed}")
    found = [each for each in by_folded if each.startswith(typed) or each.endswith(endings)]
    return [by_folded[each] for each in found[:SUGGESTIONS] or get_close_matches(typed, by_folded, SUGGESTIONS)]
