"""Checks the groups, users and attributes that a rollout names against those that the project has."""

from typing import Any, Final

from django.apps import apps
from django.contrib.auth import get_user_model
from django.core.exceptions import FieldDoesNotExist, ValidationError

from dref_django.backends import scopes
from dref_django.core.errors.caught_errors import raise_if_fatal, savepoint

from .attributes import attributes_of, is_configured
from .rollout import Rollout, report_mismatch
from .texts import items_of

GROUP_RULES: Final = ("groups", "exclude_groups")


def group_model() -> Any:
    """Returns the model of `user.groups`, or None if the project's users have no such relation."""
    if not apps.is_installed("django.contrib.auth"):
        return None
    try:
        return get_user_model()._meta.get_field("groups").related_model
    except FieldDoesNotExist:
        return None


def _groups() -> Any:
    return (group_model() or apps.get_model("auth", "Group"))._default_manager


def are_groups_elsewhere() -> bool:
    """Whether users may have groups that `group_names` cannot find: in another schema, or in an unknown model."""
    model = group_model()
    return model is None or (scopes.current.has_own_rows(model) and not scopes.current.active())


def group_names(most: int, **filters: Any) -> list[str] | None:
    """Returns the first names of the groups that match, in order. None on errors: flags must not need the database."""
    if (model := group_model()) is None:
        return None
    try:
        found = model._default_manager.filter(**filters).order_by("name").values_list("name", flat=True).distinct()
        with savepoint(found.db):
            return list(found[:most])
    except Exception as error:  # it is down, or the project has none
        raise_if_fatal(error)
        return None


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
    if scopes.current.has_own_users():
        text = text.split("/", 1)[-1]
    try:
        return str(get_user_model()._meta.pk.to_python(text)) == text
    except ValidationError:
        return False


def unknown_groups(rollout: Rollout | None) -> list[str]:
    """Returns the rollout's group names that no group has. It is empty if that cannot be known."""
    names = frozenset() if rollout is None else rollout.groups | rollout.exclude_groups
    if not names or are_groups_elsewhere():
        return []
    found = group_names(len(names), name__in=names)
    return [] if found is None else sorted(names.difference(found))


def unknown_attributes(rollout: Rollout | None, request: Any) -> list[str]:
    """Returns the rollout's attributes that `DREF_VISITOR_ATTRIBUTES` omits for `request`. It is empty if that fails.

    They may still be right, because code can pass attributes to `Flag.on` itself.
    """
    if rollout is None:
        return []
    names = {each.attribute for each in rollout.where + rollout.exclude_where} | {rollout.percent_by}
    names -= {"", "signed_in"}
    if not names or not is_configured():
        return sorted(names)
    try:
        return sorted(names.difference(attributes_of(request)))
    except Exception as error:  # the project's function must not keep staff from switching the flag
        raise_if_fatal(error)
        return []
