"""Finds stored refs that no code in this process declares, such as a flag whose feature has been removed."""

from dref_django.core.commands import ABSENT
from dref_django.refs import catalog
from dref_django.refs.declared import declared_ref
from dref_django.rollouts.flag import flags_of

from .ref_fields import fields_of


def among(refs: list[catalog.StoredRef], *, using: str) -> list[catalog.StoredRef]:
    """Returns those of `refs` that no code declares. The values of ref fields count as declared."""
    fields = fields_of(using)

    def is_declared(name: str) -> bool:
        if declared_ref(name, using) is not None:
            return True
        return any(field.pattern.may_name(name) and field.pattern.matches_in_any_namespace(name) for field in fields)

    return [ref for ref in refs if not is_declared(ref.name)]


def rolled_out_flags(prefix: str, *, using: str) -> list[catalog.StoredRef]:
    """Returns the flags that no code declares and that have a rollout but no stored value, so a scan misses them."""
    names = [flag.name for flag in flags_of(using) if flag.name.startswith(prefix)]
    names = [name for name in names if declared_ref(name, using) is None]
    if not names:
        return []
    return [ref for ref in catalog.find_all(names, using=using) if ref.version == ABSENT]
