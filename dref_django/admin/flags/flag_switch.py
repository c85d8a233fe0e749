"""A flag's state as the admin shows it: off, on for some visitors, or on."""

import math
from datetime import datetime
from typing import Any, Final

from django.http import HttpRequest
from django.utils.translation import gettext as _
from django.utils.translation import pgettext_lazy

from dref_django.admin import rights
from dref_django.admin.layout import Layout
from dref_django.admin.refs.labels import in_words
from dref_django.admin.users import with_names
from dref_django.exceptions import InvalidValue
from dref_django.refs import catalog
from dref_django.refs.base import UNSET
from dref_django.refs.history import LastChange
from dref_django.refs.internal import default_of, help_text_of, label_of
from dref_django.rollouts.audience import unknown_groups
from dref_django.rollouts.flag import Flag, state_in_words
from dref_django.rollouts.rollout import Rollout

OFF, SOME, ON = "off", "some", "on"
STATES: Final = {
    OFF: pgettext_lazy("dref", "Off"),
    SOME: pgettext_lazy("dref", "For some"),
    ON: pgettext_lazy("dref", "On"),
}


class Switch:
    """A snapshot of a flag's state, rules and versions, with the texts and URLs that the admin shows for it."""

    def __init__(self, layout: Layout, request: HttpRequest, flag: Flag, labels: dict[str, str]) -> None:
        self.flag = flag
        self.name = catalog.label(flag.name)
        self.title = title_of(request, flag, labels)
        self.help_text = help_text_of(flag)
        self.url = layout.url("change", object_id=flag.name)
        self.rules_url = layout.url("change", object_id=flag.name, rules=1)
        # Read the versions first: a change after this line then makes the form outdated, and is never overwritten.
        stored = catalog.find_all([flag.name], using=flag.using)[0]
        self.version = stored.version  # 0 also after a deletion
        self.left = stored.left
        """Seconds until the flag's value expires, or None. Switching it on or off keeps that time."""
        self.rules_version = flag.rollout.version()
        self.seen = f"{self.version}-{self.rules_version}"
        self.rollout: Rollout | None = None
        self.last_change: LastChange | None = None
        self.state = self.problem = ""
        try:
            value = flag.for_everybody.get()
            self.rollout = flag.rollout.get() if flag.can_roll_out else None
            self.state = self.state_for(UNSET if value is None else value, self.rollout)
        except InvalidValue as error:  # it can still be switched off or on
            self.problem = str(error) if layout.is_inspector else _("The saved state is not valid. Choose a new one.")

    @property
    def states(self) -> dict[str, str]:
        """The label of each state that the flag can have."""
        return {
            state: label_of_state(state, self.rollout) for state in STATES if state != SOME or self.flag.can_roll_out
        }

    @property
    def unknown_groups(self) -> list[str]:
        return unknown_groups(self.rollout)

    def state_for(self, value: Any, rollout: object) -> str:
        if value is UNSET and rollout is not None:
            return SOME
        is_on = default_of(self.flag) if value is UNSET else value
        return ON if is_on else OFF

    @property
    def words(self) -> str:
        words = self.problem or state_in_words(self.flag, _, with_names)
        if self.left is None:
            return words
        return _("%(state)s (time to live: %(seconds)d s)") % {"state": words, "seconds": math.ceil(self.left)}

    @property
    def sentence(self) -> str:
        return _("The flag %(name)s is %(state)s.") % {"name": self.title, "state": self.words}


def label_of_state(state: str, rollout: object, moment: datetime | None = None) -> str:
    """Returns the label of a state. "For some" also says if `rollout` is not running at `moment`, by default now."""
    if state == SOME and isinstance(rollout, Rollout):
        return rollout.noting_dates(str(STATES[SOME]), _, moment)
    return str(STATES[state])


def title_of(request: HttpRequest, flag: Flag, labels: dict[str, str]) -> str:
    name = catalog.label(flag.name)
    unlabelled = name if rights.may_see_refs(request) else in_words(name)
    return label_of(flag) or labels.get(flag.name) or unlabelled
