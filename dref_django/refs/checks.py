"""The system check that finds declared refs whose values cannot be stored."""

from typing import Any

from django.core import checks
from django.core.exceptions import ImproperlyConfigured

from dref_django import backends
from dref_django.backends import settings as conf
from dref_django.core.codecs import InvalidCodec
from dref_django.exceptions import DRefError

from .base import UNSET, BaseRef
from .declared import declared_names, known_ref


def check_types(**_: Any) -> list[checks.CheckMessage]:
    try:
        refs = [known_ref(name, using) for using in conf.aliases() for name in declared_names(using=using)]
    except ImproperlyConfigured:
        return []  # the check of the settings reports it
    problems = {_problem_of(ref) for ref in refs if ref is not None} - {""}
    return [
        checks.Warning(
            f"This ref cannot be used: {problem}",
            hint="For a model instance, store its primary key; for a file, its name in the storage; for any other "
            "object, a dataclass or a string. A lazy translation can be a whole default, but not a part of one.",
            id="dref.W185",  # docs: the type or the default of a declared ref cannot be stored
        )
        for problem in sorted(problems)
    ]


def _problem_of(ref: BaseRef[Any]) -> str:
    """Returns why the ref's type or default cannot be stored, or "" if no problem is found.

    It does not check a callable default, which may need a database that has not been migrated yet.
    """
    default = UNSET if callable(ref._default) else ref._default
    if default is UNSET and ref._type is None:
        return ""
    try:
        schema = ref._make_schema(backends.get_backend(ref.using))
        if default is not UNSET and not schema.shares(default):
            schema.encode(default)
    except ImproperlyConfigured, InvalidCodec:
        return ""
    except DRefError as error:
        return str(error)
    return ""
