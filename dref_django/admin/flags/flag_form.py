"""The form of a flag: its state, and the rules of its rollout as text."""

from datetime import datetime
from typing import Any, Final, cast

from django import forms
from django.core.validators import MaxValueValidator, MinValueValidator
from django.http import QueryDict
from django.utils import timezone
from django.utils.translation import gettext_lazy as _
from django.utils.translation import pgettext_lazy

from dref_django.admin.users import keys_of, with_names
from dref_django.core.parsing import bare, list_text
from dref_django.exceptions import InvalidValue
from dref_django.inputs.reader import read_text, refusals_of
from dref_django.inputs.scalars import Scalar, scalar_for
from dref_django.rollouts.audience import GROUP_RULES
from dref_django.rollouts.rollout import Condition, Rollout, Rules
from dref_django.rollouts.texts import read_conditions

from .flag_groups import GroupChoice

USER_RULES: Final = ("users", "exclude_users")
CONDITIONS: Final = ("where", "exclude_where")
DATES: Final = ("start", "until")


def _text(label: Any, help_text: Any, *, lines: bool = True) -> forms.CharField:
    """Returns an optional text field. Lists need a text area: a one-line input joins pasted cells with spaces."""
    attrs: dict[str, Any] = {"class": "vTextField"}
    widget = forms.Textarea(attrs | {"rows": 2}) if lines else forms.TextInput(attrs)
    return forms.CharField(label=label, help_text=help_text, widget=widget, required=False)


class RulesForm(forms.Form):
    """The inputs for the rules of a rollout. It is only rendered; `Entries` parses the posted data."""

    percent = forms.CharField(
        label=_("Percent of visitors"),
        help_text=_("Raising the percentage never takes the flag away from anybody."),
        widget=forms.NumberInput({"min": 0, "max": 100, "step": "any"}),
        required=False,
    )
    users = _text(pgettext_lazy("dref", "Users"), _("They get it too. Separate usernames or IDs with commas."))
    staff = forms.BooleanField(label=_("Staff get it too"), required=False)
    start = _text(pgettext_lazy("dref", "Start"), _("Leave it empty to start at once."), lines=False)
    until = _text(pgettext_lazy("dref", "End"), _("Leave it empty if the rollout has no end."), lines=False)
    where = _text(
        _("Among visitors with"),
        _("The percentage applies only to these visitors. One condition per line, such as: country = at, de"),
    )
    percent_by = _text(
        _("Percentage by attribute"),
        _("For example, with “company” all visitors from one company get the same result."),
        lines=False,
    )
    exclude_users = _text(_("Excluded users"), _("They never get it. Separate usernames or IDs with commas."))
    exclude_where = _text(
        _("Excluded visitors with"),
        _("One condition per line, such as: company = 7. A single match is enough."),
    )


class Entries:
    """What the form shows for the stored `rollout`, and what the user has edited in the `posted` form.

    The form also posts the text that each input has shown. So an input that was left alone never replaces a rule that
    somebody else has changed since. A text that was not sent is not an edit: a project's template may leave it out.

    If the rollout `is_unknown`, as in an outage, the form shows again what the posted one has shown.
    """

    def __init__(self, rollout: Rollout | None, posted: QueryDict | None = None, *, is_unknown: bool = False) -> None:
        self._before = rollout or Rollout()
        self._posted = posted or QueryDict()
        self.shown = _texts(self._before)
        self.groups = {rule: GroupChoice(rule, getattr(self._before, rule), self._posted) for rule in GROUP_RULES}
        if is_unknown:
            self.shown = {field: self._sent(f"shown-{field}", text) for field, text in self.shown.items()}
            self.groups = {rule: GroupChoice.as_posted(rule, self._posted) for rule in GROUP_RULES}
        self._edited: dict[str, str] = {}
        for field, stored in self.shown.items() if posted else ():
            text = self._sent(field, "" if field == "staff" else stored)
            if text not in (stored, self._sent(f"shown-{field}", stored)):
                self._edited[field] = text

    def _sent(self, name: str, default: str) -> str:
        return "\n".join(self._posted.get(name, default).splitlines())

    @property
    def is_edited(self) -> bool:
        return bool(self._edited) or any(each.is_edited for each in self.groups.values())

    @property
    def has_rare_rules(self) -> bool:
        texts = self.shown | self._edited
        rare = ("percent_by", "exclude_users", *CONDITIONS)
        return self.groups["exclude_groups"].is_used or any(texts[field] or self.shown[field] for field in rare)

    @property
    def has_dates(self) -> bool:
        return any(self.shown[field] or field in self._edited for field in DATES)

    @property
    def hint_for_dates(self) -> str:
        zone = _("Times are in the time zone %(zone)s.") % {"zone": timezone.get_current_timezone_name()}
        return f"{zone} {_date_input().hint}"

    def form(self) -> RulesForm:
        return RulesForm(initial=self.shown | self._edited, auto_id="dref-%s")

    def rules(self) -> Rules:
        """Returns the edited rules, as arguments for `roll_out`. Raises `InvalidValue`."""
        before, edited = self._before, self._edited
        if any(rule in self._posted for rule in GROUP_RULES):  # a page or a template in which groups are typed
            raise InvalidValue(str(_("This page was out of date. Check the groups, and save again.")))
        rules: dict[str, Any] = {rule: each.names() for rule, each in self.groups.items() if each.is_edited}
        if "staff" in edited:
            rules["staff"] = not before.staff
        if "percent" in edited or "where" in edited:  # without a percentage, a new condition would mean 100 %
            rules["percent"] = _percent(edited.get("percent", self.shown["percent"]))
        if "percent_by" in edited:
            rules["percent_by"] = bare(edited["percent_by"])
        rules |= {rule: _date(rule, edited[rule]) for rule in DATES if rule in edited}
        rules |= {rule: keys_of(edited[rule], getattr(before, rule)) for rule in USER_RULES if rule in edited}
        rules |= {rule: _conditions(edited[rule], getattr(before, rule)) for rule in CONDITIONS if rule in edited}
        if rules and not before.has_audience and rules.keys().isdisjoint(("percent", "users", "groups", "staff")):
            raise InvalidValue(str(_("Choose who gets it: a percentage, groups, users or staff.")))
        return cast("Rules", rules)


def _texts(rollout: Rollout) -> dict[str, str]:
    """Returns the initial text of each input, as a browser sends it back if unedited, apart from line endings."""
    rollout = with_names(rollout)
    lines = {
        "percent": repr(rollout.share).removesuffix(".0"),
        "percent_by": rollout.percent_by,
        "staff": "on" if rollout.staff else "",
        **{rule: _date_input().text(getattr(rollout, rule)) for rule in DATES},
        **{rule: list_text(sorted(getattr(rollout, rule))) for rule in USER_RULES},
    }
    texts = {field: _one_line(text) for field, text in lines.items()}
    return texts | {rule: "\n".join(map(_line, getattr(rollout, rule))) for rule in CONDITIONS}


def _one_line(text: str) -> str:
    return " ".join(text.splitlines()).replace("\0", "\N{REPLACEMENT CHARACTER}")


def _line(condition: Condition) -> str:
    return _one_line(f"{condition.attribute} = {list_text(sorted(condition.values))}")


def _percent(text: str) -> float:
    label = str(RulesForm.base_fields["percent"].label)
    percent: float = read_text(label, float, text)
    with refusals_of(label):
        MinValueValidator(0)(percent)
        MaxValueValidator(100)(percent)
    return percent


def _date_input() -> Scalar:
    return cast("Scalar", scalar_for(datetime | None))


def _date(rule: str, text: str) -> datetime | None:
    with refusals_of(str(RulesForm.base_fields[rule].label)):
        moment: datetime | None = _date_input().read(text)
    if moment is not None and timezone.is_naive(moment):  # without USE_TZ
        return timezone.make_aware(moment)
    return moment


def _conditions(text: str, before: tuple[Condition, ...]) -> dict[str, list[str]]:
    """Parses lines like "country = at, de" into {attribute: values}. Unedited lines keep their values from `before`."""
    known = {_line(each): {each.attribute: each.values} for each in before}
    conditions: dict[str, list[str]] = {}
    for line in filter(bare, text.splitlines()):
        for attribute, values in (known.get(line) or read_conditions([line])).items():
            conditions.setdefault(attribute, []).extend(values)
    return conditions
