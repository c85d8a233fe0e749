"""Finds a flag by a name that a person has written in a template, a command or a test."""

from dref_django.backends import settings as conf
from dref_django.exceptions import InvalidName
from dref_django.refs.declared import declared_classes, known_ref

from .flag import Flag, flag_for


def flag_named(name: str, using: str = conf.DEFAULT_ALIAS) -> Flag:
    """Works like `flag_for`, but first calls `refuse_attribute_name`."""
    refuse_attribute_name(name, using)
    return flag_for(name, using)


def refuse_attribute_name(name: str, using: str = conf.DEFAULT_ALIAS) -> None:
    """Raises `InvalidName` if `name` is not declared, but is the attribute of a flag that has another name.

    For `Features.mail = Flag()`, those are "mail" and "Features.mail". Each would silently be a second flag.
    """
    if known_ref(name, using) is not None:
        return
    class_name, _, attribute = name.rpartition(".")
    for path, owner in declared_classes().items():
        flag = vars(owner).get(attribute)
        if isinstance(flag, Flag) and flag.name != name and class_name.lower() in ("", owner.__name__.lower()):
            raise InvalidName(
                f"{name!r} is not declared: {path}.{attribute} is named {flag.name!r}. Use that name, or declare the "
                f"flag as Flag({name!r})"
            )
