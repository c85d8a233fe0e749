"""Computes what identifies a `dref_block`, so that a page finds it in a later rendering of its view."""

import hashlib
import json
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from django.db.models import Model
from django.template import Context
from django.template.base import Parser, Token
from django.utils.crypto import salted_hmac

from .render_cache import once_per_render


class Place(NamedTuple):
    """The data that distinguishes a `dref_block` from the others in its template.

    When the template changes, a block keeps its id if its own source is unchanged and unique. Identical blocks keep
    theirs only if nothing has changed from the first of them to the end of the template.
    """

    source: str
    """A digest of the block's source."""
    number: int
    """The block's position among the template's blocks with the same source, from 1."""
    copies: list[str]
    """For each block with the same source, a digest of the template from that block to its end."""
    arguments: list[str]
    """The arguments of the block's opening tag, as they are written."""
    all_arguments: list[list[str]]
    """Those of each block in the template."""

    @classmethod
    def of(cls, parser: Parser, rest: Sequence[Token]) -> Place:
        """Registers the block that was just parsed. `rest` has all tokens from its opening tag on."""
        source = _digest([each.contents for each in rest[: len(rest) - len(parser.tokens)]])
        copies = parser.extra_data.setdefault("dref_blocks", {}).setdefault(source, [])
        copies.append(_digest([each.contents for each in rest]))
        arguments = rest[0].split_contents()[1:]
        all_arguments = parser.extra_data.setdefault("dref_block_arguments", [])
        all_arguments.append(arguments)
        return cls(source, len(copies), copies, arguments, all_arguments)

    def identify(self, template_name: object, options: Mapping[str, Any], context: Context) -> dict[str, Any]:
        """Returns the fields `id`, `tag` and `rows` of the block's state. `dref-block.js` explains them."""
        keys = [options["key"]] if "key" in options else list(_rows_of_loops(context))
        source: list[object] = [self.source]
        if len(self.copies) > 1:  # they differ only in what surrounds them, so a change of that must change their ids
            source += [self.number, self.copies]
        state: dict[str, Any] = {"id": _digest([template_name, source, *keys])}
        if self._is_known_by_tag():
            state["tag"] = _digest([template_name, self.arguments, *keys])
        if "key" not in options and (rows := _other_rows(context, template_name, keys)):
            state["rows"] = rows
        return state

    def _is_known_by_tag(self) -> bool:
        """Whether the opening tag identifies the block: by its arguments, or as the only one in its template."""
        if not self.arguments:
            return len(self.all_arguments) == 1
        return self.all_arguments.count(self.arguments) == 1


def rows_in(context: Context) -> dict[str, Model]:
    """Returns the model instances that a block can see, by template variable."""
    variables = {name: value for level in context.dicts if isinstance(level, dict) for name, value in level.items()}
    # isinstance() would load a lazy object, such as `user`.
    return {name: row for name, row in variables.items() if issubclass(type(row), Model) and _has_own_key(row)}


def _has_own_key(row: Model) -> bool:
    """Whether the row has a primary key. That of a new row may be a default, which is another one in each request."""
    return row.pk is not None and not (row._state.adding and row._meta.pk.has_default())


def _other_rows(context: Context, template_name: object, keys: list[Any]) -> dict[str, str]:
    """Returns a digest of each row that a block can see, by template variable, apart from the rows in `keys`."""
    digests = {}
    for name, row in rows_in(context).items():
        if (row._meta.label, row.pk) not in keys:
            text = json.dumps([template_name, name, row._meta.label, row.pk], default=str)
            digests[name] = once_per_render(context, (__name__, text), partial(_secret_digest, text))
    return digests


def _rows_of_loops(context: Context) -> Iterator[object]:
    """Yields the model label and primary key of each enclosing `{% for %}` loop's item, if that is a model instance.

    It finds nothing in a loop that unpacks its items, such as `{% for row, total in pairs %}`.
    """
    for level in context.dicts:
        if "forloop" in level:
            values: Any = level.values() if isinstance(level, dict) else ()
            yield from ((row._meta.label, row.pk) for row in values if isinstance(row, Model))


def _digest(parts: list[Any]) -> str:
    return hashlib.sha256(json.dumps(parts, default=str).encode()).hexdigest()[:12]


def _secret_digest(text: str) -> str:
    # A plain digest would let a visitor find the primary key of a row that the template does not show.
    return salted_hmac("dref_django.tags.rows", text, algorithm="sha256").hexdigest()[:12]
