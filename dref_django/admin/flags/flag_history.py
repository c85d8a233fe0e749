"""The rows of a flag's history in the admin, and what reverting each of them restores."""

from typing import Any, Final

from django.utils.translation import gettext as _
from django.utils.translation import pgettext

from dref_django.admin.refs.history import SUPERSEDED, is_latest
from dref_django.admin.users import with_names
from dref_django.refs import catalog
from dref_django.refs.base import UNSET
from dref_django.refs.history import Missing, Record
from dref_django.rollouts.rollout import Rollout

from .flag_switch import ON, SOME, Switch, label_of_state

CHANGES: Final = 50


def change_at(switch: Switch, moment: str) -> dict[str, Any] | None:
    """Returns the row whose Revert button has posted `moment`, or None if the history no longer has it."""
    return next((each for each in changes_of(switch) if each["revert"] == moment), None)


def changes_of(switch: Switch) -> list[dict[str, Any]]:
    """Returns up to `CHANGES` rows of the flag's history, newest first: the changes of its state and of its rules."""
    flag = switch.flag
    of_rules = flag.rollout.history()
    last = catalog.last_changes([flag.rollout.name], using=flag.using).get(flag.rollout.name)
    found = []
    for record in of_rules:
        change = _change(record, _rules_in_words(record.old), _rules_in_words(record.new), True)
        if record.new != switch.rollout and not is_latest(record, last):
            change["obstacle"] = SUPERSEDED
        found.append(change)
    for record in catalog.records(flag.name, using=flag.using, absent=UNSET):
        rollout = next((each.new for each in of_rules if each.when <= record.when), None)
        found.append(_change_of_state(switch, record, rollout))
    return sorted(found, key=lambda each: each["record"].when, reverse=True)[:CHANGES]


def _change_of_state(switch: Switch, record: Record, rollout: object) -> dict[str, Any]:
    """Returns the data that the admin's history table shows for one change of a flag, whose rules were `rollout`.

    A flag without a value follows its rollout, so reverting to "no value" may now give another state than it did then.
    """
    old, new = (switch.state_for(value, rollout) for value in (record.old, record.new))
    change = _change(
        record, label_of_state(old, rollout, record.when), label_of_state(new, rollout, record.when), False
    )
    if switch.problem or switch.state_for(record.old, switch.rollout) != old:
        if old == SOME:
            change["obstacle"] = SUPERSEDED
        else:
            change["restores"] = old == ON
    return change


def _change(record: Record, old: str, new: str, is_of_rules: bool) -> dict[str, Any]:
    moment = None if isinstance(record.old, Missing) else record.when.isoformat()
    fields = [(pgettext("dref", "Rules") if is_of_rules else "", old, new)]
    return {
        "record": record,
        "fields": fields,
        "revert": moment,
        "restores": record.old,
        "obstacle": "",
        "is_of_rules": is_of_rules,
    }


def _rules_in_words(rules: object) -> str:
    if isinstance(rules, Rollout):
        return with_names(rules).describe(_)
    return pgettext("dref", "none") if rules is None else str(rules)
