"""The refs that this process has declared: for code that knows a ref only by its name (admin, shell, pages, streams).

A ref is declared when it is created with a name, or, as a class attribute, when its class is created. It is removed
when it is garbage-collected.
"""

import weakref
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from django.apps import apps

from dref_django.backends import settings as conf
from dref_django.exceptions import InvalidName

lazy from .base import BaseRef

type Refs = weakref.WeakValueDictionary[Any, BaseRef[Any]]

_first: Refs = weakref.WeakValueDictionary()
"""The first ref that was declared for each (backend alias, name)."""
_others: Refs = weakref.WeakValueDictionary()
"""Later refs with the same name, by (mark, id). They may outlive the first one."""
_marks: weakref.WeakValueDictionary[tuple[str, str], _Mark] = weakref.WeakValueDictionary()
"""A key object (mark) for each (backend alias, name) with refs in `_others`. The keys of `_others` keep it alive."""
_attributes: Refs = weakref.WeakValueDictionary()
"""Refs that are class attributes and have no name yet, because that needs Django's app registry. Keyed by id."""
_classes: weakref.WeakValueDictionary[str, type[Any]] = weakref.WeakValueDictionary()
"""The classes that have refs as attributes, by dotted path."""

type Finder = Callable[[str, str], BaseRef[Any] | None]
"""A function that takes a stored name and a backend's alias, and returns the ref or None."""
_finders: list[Finder] = []


class _Mark:
    """An empty placeholder for use in weak dictionaries, which cannot hold a plain `object()`."""


def declare(ref: BaseRef[Any], name: str) -> None:
    if _first.setdefault((ref.using, name), ref) is not ref:
        _others[_marks.setdefault((ref.using, name), _Mark()), id(ref)] = ref


def declare_attribute(ref: BaseRef[Any]) -> None:
    _attributes[id(ref)] = ref


def declare_class(owner: type[Any]) -> None:
    _classes[f"{owner.__module__}.{owner.__qualname__}"] = owner


def declared_classes() -> dict[str, type[Any]]:
    """Returns the classes that have refs as attributes, by their dotted paths."""
    references = _classes.valuerefs()  # not `copy()`, which fails if another thread declares a class meanwhile
    return {each.key: owner for each in references if (owner := each()) is not None}


def known_ref(name: str, using: str = conf.DEFAULT_ALIAS) -> BaseRef[Any] | None:
    """Returns the declared ref or the ref of a model's row that has this stored name (group included), or None."""
    if (declared := declared_ref(name, using)) is not None:
        return declared
    return next((ref for find in _finders if (ref := find(name, using)) is not None), None)


def declared_ref(name: str, using: str = conf.DEFAULT_ALIAS) -> BaseRef[Any] | None:
    """Returns the ref that this process declared under this stored name, the first if there are several, or None."""
    _name_attributes()
    if (first := _first.get((using, name))) is not None:
        return first
    for other in _living(_others) if (using, name) in _marks else ():
        if (other.using, other.name) == (using, name):
            return _first.setdefault((using, name), other)
    return None


def register_finder(find: Finder) -> None:
    """Adds a function that `known_ref` uses to find refs that are not declared one by one, such as those of rows."""
    _finders.append(find)


def declared_names(prefix: str = "", using: str = conf.DEFAULT_ALIAS) -> list[str]:
    """Returns the stored names of all declared refs that begin with `prefix`, sorted."""
    return sorted({ref.name for ref in _all() if ref.using == using and ref.name.startswith(prefix)})


def clashes() -> dict[str, list[str]]:
    """Returns each ref name that several class attributes get by mistake, with the dotted paths of those attributes.

    Classes inside functions do not count: they are made anew at each call.
    """
    owners = defaultdict(set)
    for ref in _all():
        if ref.attribute is not None and "<locals>" not in ref.attribute:
            owners[ref.using, ref.name].add(ref.attribute)
    return {name: sorted(found) for (_, name), found in owners.items() if len(found) > 1}


def _all() -> Iterator[BaseRef[Any]]:
    _name_attributes()
    yield from _living(_first)
    yield from _living(_others)


def _living(refs: Refs) -> list[BaseRef[Any]]:
    """Returns the refs in a weak dictionary. Unlike `values()`, it is safe while another thread creates a ref."""
    return [ref for reference in refs.valuerefs() if (ref := reference()) is not None]


def _name_attributes() -> None:
    if _attributes and apps.apps_ready:
        for ref in _living(_attributes):
            with suppress(InvalidName):  # a name that is too long raises when the ref is used
                declare(ref, ref.name)
            _attributes.pop(id(ref), None)  # only after declare(): another thread may be looking the ref up
