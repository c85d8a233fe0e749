"""The admin's pages of flags: the list, and the rollout of one flag."""

from __future__ import annotations

from typing import Any, Final, cast

from django.contrib import messages
from django.contrib.auth import get_user_model
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.translation import gettext as _

from dref_django.core.arguments import as_list
from dref_django.core.names import is_reserved
from dref_django.exceptions import InvalidValue
from dref_django.inputs.reader import read_text, refusals_of
from dref_django.refs.catalog import StoredRef, label
from dref_django.refs.declared import known_ref
from dref_django.refs.history import acting
from dref_django.rollouts.audience import may_be_user_key, unknown_groups
from dref_django.rollouts.flag import Flag, flag_for, flags_of
from dref_django.rollouts.rollout import Condition, Rollout, Rules
from dref_django.rollouts.texts import read_conditions

from . import rights
from .audit import recorded
from .frame import Frame

CHANGES: Final = 20
LISTS: Final = ("users", "groups", "exclude_users", "exclude_groups")
CONDITIONS: Final = ("where", "exclude_where")


def listing(frame: Frame, request: HttpRequest) -> HttpResponse:
    rights.demand(rights.may_see_refs(request))
    prefix = request.GET.get("q", "")
    found = [flag for flag in flags_of(frame.using) if prefix.strip().casefold() in flag.name.casefold()]
    rows = [(label(flag.name), frame.url("change", object_id=flag.name), flag._state(_)) for flag in found]
    return frame.render("flags.html", {"title": _("Flags"), "prefix": prefix, "rows": rows})


def flag_of(name: str, ref: StoredRef | None, using: str) -> Flag | None:
    """Returns the flag with that stored name, if it supports a rollout."""
    known = known_ref(name, using)
    if isinstance(known, Flag):
        return known if known.can_roll_out else None
    if known is not None or is_reserved(name):
        return None
    flag = flag_for(name, using)
    is_flag = flag.rollout.get() is not None if ref is None else ref.type == "bool"
    return flag if is_flag else None


def rolled_out(ref: object) -> str:
    """For whom a flag with a rollout is on; "" for any other ref."""
    return ref._state(_) if isinstance(ref, Flag) and ref.can_roll_out and ref.rollout.get() is not None else ""


def rollout_of(flag: Flag) -> dict[str, Any]:
    """What the page of a flag shows of its rollout."""
    rollout = flag.rollout.get()
    users = () if rollout is None else rollout.users | rollout.exclude_users
    return {
        "flag_state": flag._state(_),
        "rollout": rollout,
        "rules": _texts(rollout),
        "doubts": [] if rollout is None else rollout.doubts(_),
        "unknown_groups": unknown_groups(rollout),
        "unknown_users": sorted(key for key in users if not may_be_user_key(key)),
        "seen": _seen(flag),
        "rollout_changes": [
            (record, record.when.isoformat(), _described(record.old), _described(record.new))
            for record in flag.rollout.history()[:CHANGES]
        ],
    }


def _described(rules: object) -> str:
    return rules.describe(_) if isinstance(rules, Rollout) else _("none") if rules is None else str(rules)


def _seen(flag: Flag) -> str:
    """Returns the versions of the flag and its rollout. The form sends them back, to detect concurrent changes."""
    return f"{flag.version()}-{flag.rollout.version()}"


def change(frame: Frame, request: HttpRequest, flag: Flag) -> HttpResponse:
    """Saves the form of the rollout, or brings back the rules from before a change."""
    name = flag.name
    if request.POST.get("seen") != _seen(flag):
        messages.error(request, _("Somebody else changed it while you were looking. Nothing was changed."))
    else:
        try:
            with recorded(request, label(name), "Rollout changed", object_id=name), acting(request.user.get_username()):
                _apply(flag, request)
            text = _("The flag %(name)s is %(state)s.")
            messages.success(request, text % {"name": label(name), "state": flag._state(_)})
        except (InvalidValue, ValueError) as error:
            messages.error(request, _("Nothing was changed: %(error)s") % {"error": error})
    return HttpResponseRedirect(frame.url("change", object_id=name))


def _apply(flag: Flag, request: HttpRequest) -> None:
    if "revert" not in request.POST:
        flag.roll_out(**_edited(request, flag.rollout.get()))
        return
    record = next((each for each in flag.rollout.history() if each.when.isoformat() == request.POST["revert"]), None)
    if record is None:
        raise Http404("there is no such change")
    flag.rollout.get_and_set(record.old)  # unlike set(), it keeps the rules of a later release


def _texts(rollout: Rollout | None) -> dict[str, str]:
    """What the inputs of the form show."""
    rollout = rollout or Rollout()
    return {
        "percent": repr(rollout.share).removesuffix(".0"),
        "percent_by": rollout.percent_by,
        **{rule: ", ".join(sorted(getattr(rollout, rule))) for rule in LISTS},
        **{rule: "\n".join(map(_line, getattr(rollout, rule))) for rule in CONDITIONS},
    }


def _line(condition: Condition) -> str:
    return f"{condition.attribute} = {', '.join(sorted(condition.values))}"


def _edited(request: HttpRequest, rollout: Rollout | None) -> Rules:
    """Only the rules that were edited: the text of the others may not say all, as for a group with a comma.

    A field that was not sent is not edited. The form of an earlier release lacks some.
    """
    before, shown = rollout or Rollout(), _texts(rollout)
    posted = {field: "\n".join(request.POST.get(field, text).splitlines()) for field, text in shown.items()}
    edited = {field: text for field, text in posted.items() if text != shown[field]}
    rules: dict[str, Any] = {"staff": "staff" in request.POST}
    if "percent" in edited or "where" in edited:  # without a percentage, a new condition would mean 100 %
        rules["percent"] = read_text(_("Percent of all visitors"), float, posted["percent"])
    if "percent_by" in edited:
        rules["percent_by"] = edited["percent_by"].strip()
    rules |= {rule: as_list(edited[rule]) for rule in LISTS if rule in edited}
    rules |= {rule: _conditions(edited[rule], getattr(before, rule)) for rule in CONDITIONS if rule in edited}
    for key in {*rules.get("users", ()), *rules.get("exclude_users", ())} - before.users - before.exclude_users:
        if "@" in key:  # the usual mistake; it is a key only where users have such keys
            with refusals_of(_("Users, by primary key")):
                get_user_model()._meta.pk.to_python(key)
    return cast("Rules", rules)


def _conditions(text: str, before: tuple[Condition, ...]) -> dict[str, list[str]]:
    """One condition per line. A line that was not edited keeps its exact values."""
    known = {_line(each): {each.attribute: each.values} for each in before}
    conditions: dict[str, list[str]] = {}
    for line in filter(str.strip, text.splitlines()):
        for attribute, values in (known.get(line) or read_conditions([line])).items():
            conditions.setdefault(attribute, []).extend(values)
    return conditions
