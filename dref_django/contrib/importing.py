"""django-waffle and django-constance: reads their flags and settings for `manage.py dref import`."""

from collections.abc import Callable, Iterable, Iterator
from importlib import import_module
from typing import Any, Final, NamedTuple

from django.conf import settings
from django.contrib.auth import get_user_model

from dref_django.rollouts.rollout import Rules


class Found(NamedTuple):
    """One flag, switch or sample of django-waffle, or one setting of django-constance."""

    name: str
    kind: str
    value: Any = None
    """The value for everybody; None if the rules decide."""
    rules: Rules | None = None
    default: Any = None
    """The default value; only settings have one."""
    problem: str = ""
    """The reason why the item cannot be imported, if any."""
    notes: tuple[str, ...] = ()
    """What is different after the import."""


def _waffle() -> Iterator[Found]:
    waffle = import_module("waffle")
    cookie = import_module("waffle.utils").get_setting("COOKIE")
    models = import_module("waffle.models")
    for flag in waffle.get_waffle_flag_model().objects.order_by("name"):
        problem, notes = _customised(flag, models.AbstractUserFlag)
        # waffle combines these with OR, while a rollout applies the percentage only to visitors who match.
        several = [name for name in ("percent", "authenticated", "languages") if getattr(flag, name)]
        if len(several) > 1:
            problem = f"a rollout cannot express '{' or '.join(several)}'; keep one of them"
        if flag.testing:
            notes += ("its testing mode is left out",)
        if not problem:
            rules = _rules(flag, cookie % flag.name)
            if flag.languages and getattr(settings, "DREF_VISITOR_ATTRIBUTES", None) is None:
                notes += ("DREF_VISITOR_ATTRIBUTES must supply language, and is not set",)
            yield Found(flag.name, "flag", flag.everyone, rules, notes=notes)
        elif flag.everyone is not None:
            yield Found(flag.name, "flag", flag.everyone, notes=(f"its suspended rules are left out: {problem}",))
        else:
            yield Found(flag.name, "flag", problem=problem)
    for switch in waffle.get_waffle_switch_model().objects.order_by("name"):
        problem, notes = _customised(switch, models.AbstractBaseSwitch)
        yield Found(switch.name, "switch", switch.active, problem=problem, notes=notes)
    for sample in waffle.get_waffle_sample_model().objects.order_by("name"):
        problem, notes = _customised(sample, models.AbstractBaseSample)
        yield Found(sample.name, "sample", rules={"percent": float(sample.percent)}, problem=problem, notes=notes)


def _customised(row: Any, standard: Any) -> tuple[str, tuple[str, ...]]:
    """Checks a waffle row for custom fields and `is_active` methods, which a project's own model may add.

    Returns the reason why the row cannot be imported, or "", and notes on what the import leaves out.
    """
    model, known = type(row), {field.name for field in (*standard._meta.fields, *standard._meta.many_to_many)}
    methods = [
        f"{model.__name__}.{name}()"
        for name in dir(model)
        if "is_active" in name and not getattr(getattr(model, name), "__module__", "waffle.").startswith("waffle.")
    ]
    own = [
        field
        for field in model._meta.get_fields()
        if field.name not in known and not getattr(field, "primary_key", False) and (methods or field.many_to_many)
    ]
    if used := [field.name for field in own if _is_used(row, field)]:
        return f"it has {', '.join(used)}, which the import cannot turn into rules; write them with roll_out()", ()
    if methods and not own:
        return f"{', '.join(methods)} has custom rules that cannot be imported; write them with roll_out()", ()
    return "", tuple(f"{method} is not imported" for method in methods)


def _is_used(row: Any, field: Any) -> bool:
    if field.is_relation:
        return bool(type(row)._base_manager.filter(pk=row.pk, **{f"{field.name}__isnull": False}).exists())
    return bool(getattr(row, field.name))


def _rules(flag: Any, cookie: str) -> Rules:
    rules: Rules = {"staff": flag.staff}
    users = set(flag.users.values_list("pk", flat=True)) if hasattr(flag, "users") else set()
    rules["users"] = users | _superusers() if flag.superusers else users
    if hasattr(flag, "groups"):
        rules["groups"] = flag.groups.values_list("name", flat=True)
    if flag.percent:
        rules["percent"], rules["cookie"] = float(flag.percent), cookie
    elif flag.authenticated:
        rules["where"] = {"signed_in": True}
    elif flag.languages:
        rules["where"] = {"language": [language.strip() for language in flag.languages.split(",")]}
    return rules


def _superusers() -> set[Any]:
    """Returns the superusers' primary keys. As in waffle, `is_superuser` may be a property, or missing."""
    model = get_user_model()
    if any(field.name == "is_superuser" for field in model._meta.fields):
        return set(model._default_manager.filter(is_superuser=True).values_list("pk", flat=True))
    users = model._default_manager.iterator() if hasattr(model, "is_superuser") else ()
    return {user.pk for user in users if user.is_superuser}


def _constance() -> Iterator[Found]:
    # `get_values()` hides a database's errors behind the defaults, and `config.NAME` would store each default.
    backend = import_module("constance").config._backend
    for name, (default, *_) in import_module("constance.settings").CONFIG.items():
        value = backend.get(name)
        yield Found(name, "setting", default if value is None else value, default=default)


SOURCES: Final[dict[str, Callable[[], Iterable[Found]]]] = {"constance": _constance, "waffle": _waffle}
