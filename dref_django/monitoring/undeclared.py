"""Finds stored refs that no code in this process declares, such as a flag whose feature has been removed."""

from __future__ import annotations

from typing import Final

from dref_django.core.commands import ABSENT
from dref_django.refs import catalog
from dref_django.refs.declared import declared_ref
from dref_django.rollouts.flag import flags_of

from .ref_fields import fields_of

SCAN_SIZE: Final = 500
MAX_SCANS: Final = 20
"""The maximum number of scans for one page of results. It is needed because most names may belong to model rows."""


def page(prefix: str, after: str, limit: int, *, using: str) -> tuple[list[catalog.StoredRef], str]:
    """Returns up to `limit` stored refs that no code declares, and the next `after`. More may follow an empty list.

    The values of ref fields count as declared.
    """
    fields = fields_of(using)

    def is_declared(name: str) -> bool:
        if declared_ref(name, using) is not None:
            return True
        return any(field.pattern.may_name(name) and field.pattern.matches_in_any_namespace(name) for field in fields)

    found: list[catalog.StoredRef] = []
    for _ in range(MAX_SCANS):
        refs, after = catalog.page(prefix, after, SCAN_SIZE, using=using)
        found += [ref for ref in refs if not is_declared(ref.name)]
        if not after or len(found) >= limit:
            break
    if len(found) > limit:
        after = found[limit - 1].name
    return found[:limit], after


def rolled_out_flags(prefix: str, *, using: str) -> list[catalog.StoredRef]:
    """Returns the flags that no code declares and that have a rollout but no stored value, so a scan misses them."""
    names = [flag.name for flag in flags_of(using) if flag.name.startswith(prefix)]
    names = [name for name in names if declared_ref(name, using) is None]
    if not names:
        return []
    return [ref for ref in catalog.find_all(names, using=using) if ref.version == ABSENT]
