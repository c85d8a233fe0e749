"""Tells apart the users of different tenants in a rollout, where their primary keys repeat.

If each tenant has its own users, a rule stores a user as "acme/7". A key without a schema is from
an earlier release, and matches in every tenant.
"""

from collections.abc import Collection
from dataclasses import replace
from typing import Any, Final

from dref_django.backends import scopes
from dref_django.exceptions import InvalidValue

from .rollout import Rollout
from .visitor import Visitor

USER_RULES: Final = ("users", "exclude_users")
_SCHEMA_END: Final = "/"


def lacking_schema(keys: Collection[str]) -> set[str]:
    return {key for key in keys if _SCHEMA_END not in key}


def with_schemas(before: Rollout | None, after: Rollout, given: Collection[str]) -> Rollout:
    """Returns `after` with the caller's schema before each user of the `given` rules that has none.

    Without a tenant, it raises `InvalidValue` for such a user, unless the rule had that user `before`.
    """
    if not scopes.current.has_own_users():
        return after
    schema = scopes.current.active()
    changes: dict[str, Any] = {}
    for rule in filter(given.__contains__, USER_RULES):
        keys = getattr(after, rule)
        lacking = lacking_schema(keys)
        if schema:
            changes[rule] = keys - lacking | {f"{schema}{_SCHEMA_END}{key}" for key in lacking}
        elif added := lacking.difference(getattr(before, rule, ())):
            raise InvalidValue(
                f"{rule}: each tenant has its own user {min(added)}. Put the tenant's schema before the primary key, "
                f"as in acme/{min(added)} or {scopes.current.public}/{min(added)}."
            )
    return replace(after, **changes)


def moved(rollout: Rollout, old: str, new: str | None) -> Rollout:
    """Returns the rollout with the users of the schema `old` in the schema `new`, or without them for None."""
    start = old + _SCHEMA_END
    changes: dict[str, Any] = {}
    for rule in USER_RULES:
        keys = getattr(rollout, rule)
        of_old = {key for key in keys if key.startswith(start)}
        of_new = set() if new is None else {new + key.removeprefix(old) for key in of_old}
        changes[rule] = keys - of_old | of_new
    return replace(rollout, **changes)


def lists(keys: Collection[str], visitor: Visitor, *, if_in_doubt: bool) -> bool:
    """Whether a rule's `keys` have the visitor's user with its schema.

    For a visitor that is only a key, or a row that records no schema, the tenant may be unknown. If a tenant's user has
    that key, the result is then `if_in_doubt`.
    """
    if not scopes.current.qualifies_users or not visitor.user:
        return False
    ending = _SCHEMA_END + visitor.user
    schema = scopes.current.active() or scopes.recorded_schema(visitor._user)
    if not schema and if_in_doubt and (visitor._user is None or not scopes.current.records_users):
        return any(key.endswith(ending) for key in keys)
    return (schema or scopes.current.public) + ending in keys
