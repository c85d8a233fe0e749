"""The recent changes of a ref as its page shows them: which field changed, from what to what."""

from collections.abc import Sequence
from typing import Any, Final

from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, pgettext

from dref_django.exceptions import DRefError
from dref_django.inputs.scalars import scalar_for
from dref_django.live.protocol.json_view import view_of
from dref_django.live.rendering import render
from dref_django.refs import catalog
from dref_django.refs.base import UNSET, BaseRef
from dref_django.refs.counter import Counter
from dref_django.refs.declared import known_ref
from dref_django.refs.history import TOO_LARGE, LastChange, Missing, Record
from dref_django.refs.internal import default_of, has_default
from dref_django.rollouts.flag import ROLLOUTS

from .inputs import form_type, inputs_for

SUPERSEDED: Final = gettext_lazy("Cannot be reverted, because later changes would be lost.")


def last_changes(names: Sequence[str], using: str) -> dict[str, LastChange]:
    """Returns the latest change of each ref that has a stored value or history. For a flag, rule changes count too."""
    stored = catalog.last_changes([*names, *(ROLLOUTS + name for name in names)], using=using)
    found = {}
    for name in names:
        changes = [stored[each] for each in (name, ROLLOUTS + name) if each in stored]
        if changes:
            found[name] = max(changes, key=lambda change: change.version)
    return found


def changes_of(name: str, using: str) -> list[dict[str, Any]]:
    """Returns the rows of a ref's history table, newest first.

    In each row, `revert` is the JSON that restores the old value, `resets` says that reverting means a reset to the
    default, and `obstacle` says why the change must not be reverted.
    """
    ref = known_ref(name, using)
    default = UNSET if ref is None or not has_default(ref) else default_of(ref)
    found = []
    records = catalog.records(name, using=using, absent=UNSET)
    current = _current_value(name, using, default)
    last = catalog.last_changes([name], using=using).get(name)
    for record in records:
        old, new = (default if value is UNSET else value for value in (record.old, record.new))
        type_ = None if ref is None else form_type(ref, old, new)
        fields = _differences(name, type_, old, new)
        can_revert = record.old is not UNSET and not isinstance(record.old, Missing)
        is_safe = is_latest(record, last) or new == current or _is_simple(ref, old, new, current)
        found.append(
            {
                "record": record,
                "old": _display(old),
                "new": _display(new),
                "fields": fields,
                "revert": catalog.text_of(name, record.old, using=using) if can_revert else None,
                "resets": record.old is UNSET and default is not UNSET,
                "obstacle": "" if is_safe else SUPERSEDED,
            }
        )
    return found


def is_latest(record: Record, last: LastChange | None) -> bool:
    """Whether `record` is the ref's latest change. Compares times, because large values are not recorded."""
    return last is not None and last.when == record.when and not last.is_after_history


def _current_value(name: str, using: str, default: Any) -> Any:
    (stored,) = catalog.find_all([name], using=using)
    try:
        return stored.value() if stored.version else default
    except DRefError:
        return UNSET


def _is_simple(ref: BaseRef[Any] | None, *values: Any) -> bool:
    """Whether `values` are scalars and the ref cannot be a counter, so that even an older change may be reverted.

    Each change then replaces the whole value. The changes of a counter, list or record build on each other.
    """
    if isinstance(ref, Counter):
        return False
    types = {type(value) for value in values if value is not None and value is not UNSET} - {Missing}
    if ref is None and int in types:  # another process may declare it as a counter
        return False
    return all(scalar_for(type_) is not None for type_ in types)


def _differences(name: str, type_: Any, old: Any, new: Any) -> list[tuple[str, str, str]]:
    """Compares two values of a ref, and returns (label, old text, new text) for each field or dict key that differs.

    If none differs, it returns all. A simple value gives one row. The result is empty if a value cannot be shown, or is
    edited as JSON but is not a dict, such as a number in an undeclared ref.
    """
    if isinstance(old, Missing) or isinstance(new, Missing):
        return []
    pairs = list(zip(inputs_for(name, type_, old), inputs_for(name, type_, new), strict=True))
    if pairs[0][0].path or not pairs[0][0].is_json:
        rows = [(was.label, was.in_words(was.value), now.in_words(now.value)) for was, now in pairs]
    elif isinstance(before := _view(old), dict) and isinstance(after := _view(new), dict):
        rows = [(key, _shown(before.get(key)), _shown(after.get(key))) for key in before | after]
    else:
        return []
    return [row for row in rows if row[1] != row[2]] or rows


def _view(value: Any) -> Any:
    try:
        return None if value is UNSET else view_of(value)
    except DRefError:
        return repr(value)


def _display(value: Any) -> str:
    if isinstance(value, Missing):
        return _("(too large to be kept)") if value is TOO_LARGE else _("(no longer valid)")
    return _shown(_view(value))


def _shown(view: Any) -> str:
    return render.display(view, on=pgettext("dref value", "on"), off=pgettext("dref value", "off"))
