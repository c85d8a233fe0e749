"""Resolves the first argument of a tag: to a ref, a live column, a ref's name, or a live value with filters."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress
from copy import copy
from functools import lru_cache
from typing import Any, Final, NamedTuple

from django.db.models import Model
from django.template import Context, TemplateSyntaxError, Variable, VariableDoesNotExist
from django.template.base import FilterExpression
from django.utils.functional import Promise

from dref_django.live.rendering import filters
from dref_django.live.rendering.formats import labels_for
from dref_django.logs.log import Log
from dref_django.refs.base import BaseRef
from dref_django.refs.declared import known_ref
from dref_django.refs.in_templates import refs_as_they_are, value_of
from dref_django.refs.internal import choices_of
from dref_django.series.series import Series
from dref_django.tracking import columns

from .columns import Column, column_at, column_name, column_of_no_row, model_of, refusal

logger = logging.getLogger("dref_django")

_LIVE: Final = (BaseRef, Series, Log)
_PLAIN_NAMES: Final = {function: name for name, function in filters.PLAIN.items()}
"""By function, since a project may register a filter of its own under one of these names."""
_BUILDS_NAMES: Final = ("add", "stringformat", None)
"""As the first filter of a row's attribute, these say that a name is meant. None: a filter that is not plain."""

Filter = tuple[Any, list[tuple[bool, Any]]]
"""As Django parses it: the function, and each argument with whether it is a variable."""


class Filtered(NamedTuple):
    """A live value, and the filters that make its text."""

    ref: Any
    steps: list[filters.Step]


@lru_cache(1_000)
def warn_once(problem: str) -> None:
    """For a mistake in a template, which every request would meet."""
    logger.warning("dref: %s", problem)


class RefArgument:
    """The first argument of a tag. It resolves to the ref itself; elsewhere a template resolves a ref to its value.

    `shows_text`: the tag can apply filters to a live value, and gets a `Filtered` for them.
    """

    def __init__(self, expression: FilterExpression, *, shows_text: bool = False) -> None:
        self._expression = expression
        self._shows_text = shows_text
        self._filters: list[Filter] = expression.filters
        self._joins_texts = [_PLAIN_NAMES.get(each[0]) for each in self._filters[:2]] == ["stringformat", "add"]
        """Django's way to join a value and a text. It builds a name: a text to show can stand beside the tag."""
        self._bare = copy(expression)
        self._bare.filters = []
        *path, self._last = getattr(expression.var, "lookups", None) or [""]
        self._owner = Variable(".".join(path)) if path else None
        self._path = path
        self._attribute = copy(self._bare)
        if path:
            self._attribute.var = Variable(f"dref_owner.{self._last}")

    def resolve(self, context: Context) -> Any:
        with refs_as_they_are():
            found = self._subject(context)
        if self._joins_texts and isinstance(found, BaseRef):
            found = value_of(found)
        for index, each in enumerate(self._filters):
            if self._is_live(found, each, context):
                if (other := self._other_ref(found, self._filters[index:], context)) is None:
                    return Filtered(found, self._steps(found, self._filters[index:], context))
                return other
            found = self._applied(found, [each], context)
        return found

    def _subject(self, context: Context) -> Any:
        """What stands before the filters."""
        owner = None
        if self._owner is not None:
            with suppress(VariableDoesNotExist):
                owner = self._owner.resolve(context)
        if not isinstance(owner, Model | BaseRef) and (column := self._of_missing_row(context, owner)) is not None:
            return column
        if owner is None or isinstance(owner, BaseRef):
            return self._bare.resolve(context)
        if isinstance(owner, Model) and (column := column_at(owner, self._last)) is not None:
            return column
        with context.push(dref_owner=owner):  # not the whole path again: it may call methods that query
            found = self._attribute.resolve(context)
        if isinstance(owner, Model) and not isinstance(found, _LIVE):
            self._check_name_in_row(owner, found)
        return found

    def _of_missing_row(self, context: Context, owner: object) -> Column | None:
        """For an empty relation, or a guest. The text of a filter such as `default` would be taken for a name."""
        if (model := model_of(owner)) is not None:
            return column_of_no_row(model, [], self._last)
        if not isinstance(owner, str | None):  # a missing reverse one-to-one resolves to an empty text
            return None
        # Go back along the path to the last row that exists.
        for end in range(len(self._path) - 1, 0, -1):
            with suppress(VariableDoesNotExist):
                if (model := model_of(Variable(".".join(self._path[:end])).resolve(context))) is not None:
                    return column_of_no_row(model, self._path[end:], self._last)
        return None

    def _check_name_in_row(self, row: Model, found: object) -> None:
        """Whoever can write a text that is taken for a name chooses the ref, and gets the right to watch it."""
        if self._filters and _PLAIN_NAMES.get(self._filters[0][0]) in _BUILDS_NAMES:
            return
        if columns.listed_for(row.__class__):
            raise refusal(row, self._last)
        name = column_name(row, self._last)
        if any(field.name == name for field in row._meta.concrete_fields):
            if not self._filters and not isinstance(found, str):
                raise refusal(row, self._last)
            warn_once(
                f"a tag takes the text of {row._meta.object_name}.{name} for the name of a ref. "
                f"To show the column itself, list it: track({row._meta.object_name}, live=[{name!r}])"
            )

    def _is_live(self, found: object, next_filter: Filter, context: Context) -> bool:
        """Whether the filter is meant for the live value. If not, it builds a name."""
        if not self._shows_text or not isinstance(found, str) or not found:
            return isinstance(found, _LIVE)
        name = _PLAIN_NAMES.get(next_filter[0])
        is_whole_name = found is self._expression.var and known_ref(found) is not None
        if is_whole_name and name is None and next_filter[0] in filters.DJANGOS.values():
            raise TemplateSyntaxError(
                f"dref: {self._expression.token}: {next_filter[0].__name__} does not work on a live value. "
                "Use it in {{ }} inside a dref_block, with both given the ref itself."
            )
        if found is not self._expression.var or name in ("add", None):  # only a literal is certainly a whole name
            return name in filters.NOT_FOR_TEXT
        if name in (*filters.NOT_FOR_TEXT, "divisibleby", "length", "pluralize", "wordcount", "yesno"):
            return True
        built = self._applied(found, [next_filter], context)
        if built == found or (known_ref(found) is not None and known_ref(built) is None):
            return True
        warn_once(f"{self._expression.token} builds the name {built!r}. To filter a value, give the tag the ref itself")
        return False

    def _other_ref(self, found: Any, chain: Sequence[Filter], context: Context) -> Any:
        """The ref to which the filters lead from this one, as `default_if_none` or a project's own may; else None."""
        names = [_PLAIN_NAMES.get(function) for function, _ in chain]
        if isinstance(found, Column | str) or (self._shows_text and None not in names and names != ["default_if_none"]):
            return None
        if self._shows_text and names == ["default_if_none"]:
            with refs_as_they_are():
                return found if _is_ref(_arguments(chain[0], context)[0], found.using) else None
        with suppress(TypeError, ValueError, AttributeError):  # the filter expects a value
            if _is_ref(other := self._applied(found, chain, context), found.using):
                return other
        return None

    def _steps(self, found: object, chain: Sequence[Filter], context: Context) -> list[filters.Step]:
        steps: list[filters.Step] = []
        if isinstance(found, Column) and found.is_label:
            steps.append([filters.LABEL, *labels_for((), choices_of(found))])
        for each in chain:
            name = _PLAIN_NAMES.get(each[0])
            arguments = [str(one) if isinstance(one, Promise) else one for one in _arguments(each, context)]
            if not self._shows_text:
                problem = "only the tag dref applies filters to a live value"
            elif name is None:
                problem = f"{each[0].__name__} is not one of Django's filters that work on a live value"
            elif not all(isinstance(one, str | int | float | None) for one in arguments):
                problem = f"on a live value, the argument of {name} must be a text or a number"
            else:
                steps.append([name, *arguments])
                continue
            raise TemplateSyntaxError(
                f"dref: {self._expression.token}: {problem}. Write {{{{ {self._expression.token} }}}} inside "
                f"{{% dref_block {self._expression.var} %}}."
            )
        return steps

    def _applied(self, value: object, chain: Sequence[Filter], context: Context) -> Any:
        expression: Any = copy(self._expression)
        expression.var = value
        expression.is_var = False
        expression.filters = chain
        with refs_as_they_are():
            return expression.resolve(context)


def _arguments(each: Filter, context: Context) -> list[Any]:
    return [argument.resolve(context) if is_variable else argument for is_variable, argument in each[1]]


def _is_ref(found: object, using: str) -> bool:
    return isinstance(found, _LIVE) or (isinstance(found, str) and known_ref(found, using) is not None)
