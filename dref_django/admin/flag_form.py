"""The form of a flag: its state, and the rules of its rollout as text."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final, cast

from django import forms
from django.core.validators import MaxValueValidator, MinValueValidator
from django.utils.translation import gettext_lazy as _
from django.utils.translation import pgettext_lazy

from dref_django.core.parsing import as_list
from dref_django.exceptions import InvalidValue
from dref_django.inputs.reader import read_text, refusals_of
from dref_django.rollouts.audience import GROUP_RULES
from dref_django.rollouts.rollout import Condition, Rollout, Rules
from dref_django.rollouts.texts import read_conditions

from .users import keys_of, with_names

USER_RULES: Final = ("users", "exclude_users")
CONDITIONS: Final = ("where", "exclude_where")


def _text(label: Any, help_text: Any, *, lines: bool = True) -> forms.CharField:
    """Returns an optional text field. Lists need a text area: a one-line input joins pasted cells with spaces."""
    attrs: dict[str, Any] = {"class": "vTextField"}
    widget = forms.Textarea(attrs | {"rows": 2}) if lines else forms.TextInput(attrs)
    return forms.CharField(label=label, help_text=help_text, widget=widget, required=False)


class RulesForm(forms.Form):
    """The inputs for the rules of a rollout. It is only rendered; `edited_rules` parses the posted data."""

    percent = forms.CharField(
        label=_("Percent of visitors"),
        help_text=_("Raising the percentage never takes the flag away from anybody."),
        widget=forms.NumberInput({"min": 0, "max": 100, "step": "any"}),
        required=False,
    )
    groups = _text(pgettext_lazy("dref", "Groups"), _("Their members get it too. Separate group names with commas."))
    users = _text(pgettext_lazy("dref", "Users"), _("They get it too. Separate usernames or IDs with commas."))
    staff = forms.BooleanField(label=_("Staff get it too"), required=False)
    where = _text(
        _("Among visitors with"),
        _("The percentage applies only to these visitors. One condition per line, such as: country = at, de"),
    )
    percent_by = _text(
        _("Percentage by attribute"),
        _("For example, with “company” all visitors from one company get the same result."),
        lines=False,
    )
    exclude_groups = _text(_("Excluded groups"), _("Their members never get it, whatever the other rules say."))
    exclude_users = _text(_("Excluded users"), _("They never get it. Separate usernames or IDs with commas."))
    exclude_where = _text(
        _("Excluded visitors with"),
        _("One condition per line, such as: company = 7. A single match is enough."),
    )

    def common(self) -> list[forms.BoundField]:
        return [self[name] for name in ("percent", "groups", "users", "staff")]

    def rare(self) -> list[forms.BoundField]:
        return [self[name] for name in ("where", "percent_by", "exclude_groups", "exclude_users", "exclude_where")]

    def has_rare_rules(self) -> bool:
        return any(field.value() for field in self.rare())


def form_for(rollout: Rollout | None, posted: Mapping[str, Any] | None = None) -> RulesForm:
    before = rollout or Rollout()
    initial: dict[str, Any] = _texts(before)
    if posted is None:
        initial["staff"] = before.staff
    else:
        initial = {field: posted.get(field, text) for field, text in initial.items()} | {"staff": "staff" in posted}
    return RulesForm(initial=initial, auto_id="dref-%s")


def _texts(rollout: Rollout) -> dict[str, str]:
    """Returns the initial text of each text input, as a browser sends it back if unedited, apart from line endings."""
    rollout = with_names(rollout)
    lines = {
        "percent": repr(rollout.share).removesuffix(".0"),
        "percent_by": rollout.percent_by,
        **{rule: ", ".join(sorted(getattr(rollout, rule))) for rule in (*USER_RULES, *GROUP_RULES)},
    }
    texts = {field: _one_line(text) for field, text in lines.items()}
    return texts | {rule: "\n".join(map(_line, getattr(rollout, rule))) for rule in CONDITIONS}


def _one_line(text: str) -> str:
    return " ".join(text.splitlines()).replace("\0", "\N{REPLACEMENT CHARACTER}")


def _line(condition: Condition) -> str:
    return _one_line(f"{condition.attribute} = {', '.join(sorted(condition.values))}")


def edited_rules(sent: Mapping[str, Any], rollout: Rollout | None) -> Rules:
    """Returns the rollout rules that were edited in a flag's posted form, as arguments for `roll_out`.

    Unedited lists are not parsed, since that could split a name that contains a comma. A text field that was not sent
    counts as unedited, because a project's template may leave it out.
    """
    before = rollout or Rollout()
    shown = _texts(before)
    posted = {field: "\n".join(sent.get(field, text).splitlines()) for field, text in shown.items()}
    edited = {field: text for field, text in posted.items() if text != shown[field]}
    rules: dict[str, Any] = {}
    if ("staff" in sent) != before.staff:
        rules["staff"] = not before.staff
    if "percent" in edited or "where" in edited:  # without a percentage, a new condition would mean 100 %
        rules["percent"] = _percent(posted["percent"])
    if "percent_by" in edited:
        rules["percent_by"] = edited["percent_by"].strip()
    rules |= {rule: as_list(edited[rule]) for rule in GROUP_RULES if rule in edited}
    rules |= {rule: keys_of(edited[rule], getattr(before, rule)) for rule in USER_RULES if rule in edited}
    rules |= {rule: _conditions(edited[rule], getattr(before, rule)) for rule in CONDITIONS if rule in edited}
    if rules and not before.has_audience and rules.keys().isdisjoint(("percent", "users", "groups", "staff")):
        raise InvalidValue(str(_("Choose who gets it: a percentage, groups, users or staff.")))
    return cast("Rules", rules)


def _percent(text: str) -> float:
    label = str(RulesForm.base_fields["percent"].label)
    percent: float = read_text(label, float, text)
    with refusals_of(label):
        MinValueValidator(0)(percent)
        MaxValueValidator(100)(percent)
    return percent


def _conditions(text: str, before: tuple[Condition, ...]) -> dict[str, list[str]]:
    """Parses lines like "country = at, de" into {attribute: values}. Unedited lines keep their values from `before`."""
    known = {_line(each): {each.attribute: each.values} for each in before}
    conditions: dict[str, list[str]] = {}
    for line in _join_columns(text):
        try:
            found = known.get(line) or read_conditions([line])
        except InvalidValue as error:
            message = _("“%(line)s” is not a condition. Enter an attribute and its values, such as: country = at, de")
            hint = _("To paste a column, end the line after the equals sign, and paste below it.")
            raise InvalidValue(f"{message % {'line': line}}. {hint}") from error
        for attribute, values in found.items():
            conditions.setdefault(attribute, []).extend(values)
    return conditions


def _join_columns(text: str) -> list[str]:
    """Splits text into one string per rollout condition, such as "country = at".

    Lines with only a value, as in a pasted spreadsheet column, are joined with tabs to the condition above them.
    """
    conditions: list[list[str]] = []
    for line in filter(str.strip, text.splitlines()):
        if conditions and _is_value(line, conditions[-1][0]):
            conditions[-1].append(line)
        else:
            conditions.append([line])
    return ["\t".join(lines) for lines in conditions]


def _is_value(line: str, first_line: str) -> bool:
    """Whether `line` is one more value for the rollout condition in `first_line`, such as "de" below "country = at".

    A line such as "country de" may be a mistyped condition, so it is a value only below a line that ends in "=".
    """
    if first_line.rstrip().endswith("="):
        return "=" not in line
    return "=" in first_line and re.search(r"[\s=:<>]", line.strip()) is None
