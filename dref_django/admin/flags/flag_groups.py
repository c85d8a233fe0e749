"""The input that chooses the groups of a rollout from the project's groups.

Saving applies the groups to add and to remove, never a whole list. So it keeps a stored name that the page cannot
offer, and the form has few fields with any number of groups.
"""

from collections.abc import Container, Iterable
from typing import Any, Final, Self
from urllib.parse import quote, unquote

from django.http import QueryDict

from dref_django.core.parsing import read_list
from dref_django.rollouts.audience import are_groups_elsewhere, group_names

MOST_OFFERED: Final = 100
"""How many groups are offered at a time. A search finds the others."""
FEW: Final = 10
"""The most groups that are offered without a search box."""


class GroupChoice:
    """The groups of one rule, such as "exclude_groups": the stored names, and the changes in the `posted` form."""

    def __init__(self, rule: str, stored: frozenset[str], posted: QueryDict) -> None:
        self.rule = rule
        self._stored = stored
        self._removed = stored.intersection(_names(posted.getlist(f"remove-{rule}")))
        self._added = _names(posted.getlist(f"add-{rule}")) - stored
        self._typed = posted.get(f"typed-{rule}", "")

    @classmethod
    def as_posted(cls, rule: str, posted: QueryDict) -> Self:
        """Returns the input as the `posted` form had it, for when the stored names cannot be read."""
        return cls(rule, _names(posted.get(f"shown-{rule}", "").split()), posted)

    @property
    def is_edited(self) -> bool:
        return bool(self._removed or self._added or self._typed.strip())

    @property
    def is_used(self) -> bool:
        return bool(self._stored) or self.is_edited

    def names(self) -> list[str]:
        """Returns the names that the rule has after the changes. Raises `InvalidValue`."""
        return [*(self._stored - self._removed), *self._added, *read_list(self._typed)]

    def context(self) -> dict[str, Any]:
        """Returns the template's data. Names can be typed only if the project's groups cannot all be offered."""
        found = group_names(len(self._stored) + MOST_OFFERED + 1)
        others = [name for name in found or () if name not in self._stored]
        offered = self._added.union(others[:MOST_OFFERED])
        return {
            "rule": self.rule,
            "shown": " ".join(map(_encoded, sorted(self._stored))),
            "stored": _boxes(self._stored, self._removed),
            "offered": _boxes(offered, self._added),
            "has_search": len(others) > FEW,
            "has_more": len(others) > MOST_OFFERED,
            "may_type": found is None or are_groups_elsewhere() or bool(self._typed),
            "typed": self._typed,
        }


def search_groups(text: str) -> dict[str, Any]:
    """Returns the checkboxes of the groups whose names contain `text`, as JSON data for the input's search box."""
    found = group_names(MOST_OFFERED + 1, name__icontains=text.strip()) or []
    return {"offered": _boxes(found[:MOST_OFFERED], ()), "has_more": len(found) > MOST_OFFERED}


def _boxes(names: Iterable[str], ticked: Container[str]) -> list[dict[str, Any]]:
    ordered = sorted(names, key=lambda name: (name.casefold(), name))
    return [{"name": name, "value": _encoded(name), "ticked": name in ticked} for name in ordered]


def _encoded(name: str) -> str:
    """Encodes a name as an input's value, because a browser would change its line breaks."""
    return quote(name, errors="surrogatepass")


def _names(values: Iterable[str]) -> frozenset[str]:
    return frozenset(unquote(value, errors="surrogatepass") for value in values)
