"""Checks the groups and users that a rollout names against the database and its models."""

from __future__ import annotations

from typing import Any, Final

from django.apps import apps
from django.contrib.auth import get_user_model
from django.core.exceptions import ValidationError

from dref_django.core.caught_errors import raise_if_fatal, savepoint

from .rollout import Rollout, report_mismatch
from .texts import items_of

GROUP_RULES: Final = ("groups", "exclude_groups")


def _groups() -> Any:
    return apps.get_model("auth", "Group")._default_manager


def with_group_names(rules: Any) -> Any:
    """Returns the arguments of `roll_out()` with each group that is given as an integer replaced by its name.

    An integer is tried as a name, then as a primary key. If no group matches, only an exclusion raises `InvalidValue`.
    """
    lists = [rule for rule in GROUP_RULES if rule in rules and not isinstance(rules[rule], str)]
    return {**rules, **{rule: [_name_of(rule, group) for group in items_of(rules[rule])] for rule in lists}}


def _name_of(rule: str, group: Any) -> Any:
    if type(group) is not int:
        return group
    found = _groups().filter(name=str(group)).first() or _groups().filter(pk=group).first()
    if found is None:
        report_mismatch(rule, f"there is no group with the primary key {group}")
        return str(group)
    return found.name


def may_be_user_key(text: str) -> bool:
    """Whether `text` could be a user's primary key, judged by its form alone. A UUID key needs its hyphens."""
    if not apps.is_installed("django.contrib.auth"):
        return True
    try:
        return str(get_user_model()._meta.pk.to_python(text)) == text
    except ValidationError:
        return False


def unknown_groups(rollout: Rollout | None) -> list[str]:
    """Returns the rollout's group names that no group has. Empty on errors: flags must not need the database."""
    names = frozenset() if rollout is None else rollout.groups | rollout.exclude_groups
    if not names or not apps.is_installed("django.contrib.auth"):
        return []
    try:
        found = _groups().filter(name__in=names).values_list("name", flat=True)
        with savepoint(found.db):
            return sorted(names - set(found))
    except Exception as error:  # it is down, or the project has none
        raise_if_fatal(error)
        return []
