"""Recognizes the names of live columns, so that nobody watches one as a ref that never gets a value."""

import re
from typing import Final

from dref_django.exceptions import InvalidName

from .declared import known_ref

PREFIX: Final = "dref.column:"
NAME: Final = re.compile(
    # The groups are atomic, because anybody may send thousands of long names that almost match.
    r"(?:(?P<alias>(?>[\w%~-]*))(?:@(?P<schema>(?>[\w%~-]+)))?/)?"
    r"(?P<label>(?>\w+)\.(?>\w+))\.(?>(?P<pk>.*)\.)(?P<column>(?>\w+))",
    re.DOTALL,
)
"""The pattern of a live column's name after `PREFIX`, such as "shop.ticket.7.status"."""

listed: Final[set[tuple[str, str]]] = set()
"""The model's label and the field's name of each live column. `track()` adds them."""


def lacks_prefix(name: str, using: str) -> bool:
    """Whether `name` looks like a live column's name without "dref.column:", and no known ref has that name.

    An undeclared ref may have such a name too, so the caller must also check that no value is stored under it.
    """
    found = NAME.fullmatch(name)
    if found is None or (found["label"], found["column"]) not in listed:
        return False
    return known_ref(name, using) is None


def missing_prefix_error(name: str) -> InvalidName:
    return InvalidName(f"There is no ref {name!r}. The name of that live column is {PREFIX + name!r}.")
