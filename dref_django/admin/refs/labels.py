"""Finds the refs that a class declares as settings, and the display labels of settings and flags."""

import inspect
import re
from typing import Any

from django.forms.utils import pretty_name
from django.utils.text import camel_case_to_spaces, capfirst

from dref_django.refs.base import BaseRef
from dref_django.refs.declared import declared_classes
from dref_django.refs.internal import label_of


def refs_of(owner: type[Any], using: str) -> list[tuple[BaseRef[Any], str]]:
    """Returns (ref, label) for a class's refs on one backend, in order of declaration, inherited ones first."""
    found: dict[str, tuple[BaseRef[Any], str]] = {}
    for attribute in dict.fromkeys(name for base in reversed(owner.__mro__) for name in vars(base)):
        ref = inspect.getattr_static(owner, attribute, None)
        if issubclass(type(ref), BaseRef) and ref is not None and ref.using == using:  # isinstance wakes lazy objects
            found.setdefault(ref.name, (ref, label_of(ref) or pretty_name(attribute)))
    return list(found.values())


def setting_labels(using: str) -> dict[str, str]:
    """Returns the label of every ref that is on a settings form, by its stored name."""
    return {ref.name: label for owner in declared_classes().values() for ref, label in refs_of(owner, using)}


def title_of(owner: type[Any]) -> str:
    return str(capfirst(vars(owner).get("verbose_name") or camel_case_to_spaces(owner.__name__)))


def in_words(name: str) -> str:
    """Makes a label from a ref's name: "shop.new-checkout" becomes "Shop new checkout"."""
    return pretty_name(re.sub(r"[\W_]+", " ", name).strip()) or name
