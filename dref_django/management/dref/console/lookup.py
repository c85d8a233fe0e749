"""How every subcommand reads names: what is a prefix, and what it says of a name that may be mistyped."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from difflib import get_close_matches
from typing import Any, Final

from django.core.management.base import CommandError, CommandParser, OutputWrapper

from dref_django.backends import settings as conf
from dref_django.core.parsing import bare
from dref_django.refs.catalog import label

from . import exits

SUGGESTIONS: Final = 3
"""At most."""


def add_prefix(parser: CommandParser) -> None:
    parser.add_argument("prefix", nargs="?", default="", help='a name prefix, such as shop. or "shop.*" (default: all)')


def prefix_of(pattern: str, stderr: OutputWrapper) -> str:
    """What the names begin with: the pattern without its star."""
    prefix = pattern.removesuffix("*")
    if bare(pattern) != pattern:
        stderr.write(f"Warning: the spaces, quotes or line break of {pattern!r} are part of the name.")
    elif "*" in prefix:
        stderr.write(f"Warning: * is a wildcard only at the end. The other one in {pattern!r} is part of the name.")
    return prefix


def note_if_none(found: object, prefix: str, stderr: OutputWrapper) -> None:
    """An empty listing may come from a mistyped prefix."""
    if prefix and not found:
        stderr.write(f"No name begins with {prefix!r}.")


def is_prefix(text: str) -> bool:
    """For an argument that may be a name or a prefix. Ask only if nothing has exactly that name."""
    return not text or text.endswith(("*", ".", ":", "/", "-", "_"))


def refuse_prefix(options: dict[str, Any], advice: str) -> None:
    """For a listing subcommand that was given an action, which takes its own name."""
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
    """Says that there is no such name, and what may be meant.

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
    """The names of which `typed` is the beginning or the last part, else those that are spelt nearly like it."""
    typed = typed.strip().casefold()
    by_folded = {name.casefold(): name for name in known}
    endings = (f".{typed}", f":{typed}", f"/{typed}")
    found = [each for each in by_folded if each.startswith(typed) or each.endswith(endings)]
    return [by_folded[each] for each in found[:SUGGESTIONS] or get_close_matches(typed, by_folded, SUGGESTIONS)]
