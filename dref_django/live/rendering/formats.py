"""Describes Django's formats for the active language and time zone, so that dref-format.js can apply them.

A change reaches all pages as the same JSON. Each element carries the formats that its own value can need.
"""

import enum
from collections.abc import Collection, Iterable
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final

from django.conf import settings
from django.utils import dateformat, timezone
from django.utils.formats import get_format
from django.utils.text import capfirst
from django.utils.translation import get_language, pgettext

from dref_django.live.protocol.json_view import view_of

PLAIN_NUMBERS: Final = [".", "", 0]
"""Decimal separator, thousand separator and grouping with which Django prints an int as JavaScript does."""
DATE_FORMATS: Final = {"date": "DATE_FORMAT", "time": "TIME_FORMAT", "datetime": "DATETIME_FORMAT"}
SAMPLES: Final[dict[str, tuple[datetime, ...]]] = {
    **dict.fromkeys("bEFMN", tuple(datetime(2001, month, 1, tzinfo=UTC) for month in range(1, 13))),
    **dict.fromkeys("Dl", tuple(datetime(2001, 4, day, tzinfo=UTC) for day in range(1, 8))),  # from Sunday
    **dict.fromkeys("aAP", tuple(datetime(2001, 1, 1, hour, tzinfo=UTC) for hour in (0, 12))),
}
"""For each translated date format character, sample times that together produce all its words."""
ZONE_CHARACTERS: Final = frozenset("eIOrTUZ")


def formats_for(
    classes: Collection[type], value: Any, *, grouped: bool, use_l10n: bool | None, use_tz: bool | None
) -> dict[str, Any]:
    """Returns the number, date and duration formats that the browser needs to show values of `classes`.

    JSON carries most such values as strings, so the result also says which type a string stands for. If `classes` has
    `object` (type not declared), `value` is a sample. If that is empty, the browser guesses from each string.
    """
    is_open = object in classes
    is_unknown = is_open and (value is None or (isinstance(value, str) and not value))

    def has(*kinds: type) -> bool:
        return is_unknown or any(issubclass(each, kinds) for each in (*classes, type(value)) if each is not bool)

    formats: dict[str, Any] = {}
    numbers = _numbers(grouped=grouped, use_l10n=use_l10n)
    has_fractions = has(float, Decimal) or (is_open and has(int))
    if grouped or has_fractions or (numbers not in (PLAIN_NUMBERS, None) and (is_open or has(int))):
        formats["numbers"] = numbers
        if grouped or (has(int, float, Decimal) and not has(str)):
            formats["strings"] = "numbers"
        elif has(Decimal):
            formats["strings"] = "fractions"  # "12345" may be a postcode
    if has(date, time):
        formats["dates"] = _dates(value, use_l10n=use_l10n, use_tz=use_tz)
    if has(timedelta):
        formats["durations"] = True
    return formats


def labels_for(classes: Collection[type], choices: Iterable[tuple[Any, Any]]) -> list[tuple[Any, str]]:
    """Returns (JSON value, label) pairs for `choices`, and for labelled enums and translated booleans in `classes`."""
    members = [member for each in classes if issubclass(each, enum.Enum) for member in each]
    labelled = [*choices, *((member, _label(member)) for member in members)]
    if bool in classes:
        words = {True: pgettext("dref value", "on"), False: pgettext("dref value", "off")}
        labelled += [(value, word) for value, word in words.items() if word not in ("on", "off")]  # pages know English
    return [(view_of(value), str(label)) for value, label in labelled if label is not None]


def _label(member: enum.Enum) -> object:
    """Returns the label of an enum member, or None if pages show its value, as for `StrEnum` and `enum.Flag`."""
    if (label := getattr(member, "label", None)) is not None:
        return label
    if isinstance(member, enum.Flag):
        return None
    if type(member).__str__ is enum.Enum.__str__:  # "Stock.BACK_ORDER"; the admin's forms say the same as this
        return capfirst(member.name.replace("_", " ").lower())
    return None if str(member) == str(member.value) else member


def _numbers(*, grouped: bool, use_l10n: bool | None) -> list[Any] | None:
    """Returns the decimal separator, thousand separator and grouping, or None if numbers are not localized."""
    if use_l10n is False and not grouped:
        return None
    if not (grouped or settings.USE_THOUSAND_SEPARATOR):
        return [get_format("DECIMAL_SEPARATOR"), "", 0]
    return [get_format(name) for name in ("DECIMAL_SEPARATOR", "THOUSAND_SEPARATOR", "NUMBER_GROUPING")]


def _dates(value: Any, *, use_l10n: bool | None, use_tz: bool | None) -> dict[str, Any]:
    dates: dict[str, Any] = {kind: str(get_format(name, use_l10n=use_l10n)) for kind, name in DATE_FORMATS.items()}
    used = {character for each in dates.values() for character in dateformat.re_formatchars.findall(each)}
    if "P" in used:
        used.add("a")
    dates["words"] = {character: _words(character, get_language()) for character in SAMPLES if character in used}
    is_named = not used.isdisjoint(ZONE_CHARACTERS)
    aware = value if isinstance(value, datetime) and timezone.is_aware(value) else None
    if use_tz is None:
        use_tz = settings.USE_TZ
    if use_tz:
        dates["page"] = _zone(timezone.get_current_timezone(), is_named=is_named)
    elif is_named and aware is not None and aware.tzinfo is not None:
        dates["own"] = _zone(aware.tzinfo, is_named=True)
    if is_named:
        dates["naive"] = _zone(timezone.get_default_timezone(), is_named=True)
    return dates


@lru_cache(maxsize=1024)
def _words(character: str, language: str | None) -> tuple[str, ...]:
    """Returns a date format character's words, such as month names. `language` must be the active one.

    The result is cached, because an HTML table asks for the same words in each row.
    """
    return tuple(dateformat.format(moment, character) for moment in SAMPLES[character])


def _zone(zone: tzinfo, *, is_named: bool) -> dict[str, Any]:
    """Describes a time zone for the browser: its IANA name, and as a fallback its current offset from UTC."""
    now = datetime.now(zone)
    described = {"key": getattr(zone, "key", None) or getattr(zone, "zone", None), "offset": _offset(now)}
    if is_named:  # browsers have other abbreviations
        year = ((now + timedelta(days=days)).astimezone(UTC).astimezone(zone) for days in range(-180, 181, 20))
        described["names"] = {_offset(each): [each.tzname(), int(bool(each.dst()))] for each in year}
    return described


def _offset(moment: datetime) -> int:
    return int((moment.utcoffset() or timedelta()).total_seconds())
