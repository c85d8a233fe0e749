"""Parses cron expressions as people write them, and rewrites them in the form that cronsim accepts.

What cronsim understands is passed on unchanged. A line that other programs read in different ways is rejected.
"""

import re
import unicodedata
from collections.abc import Iterable
from itertools import groupby
from typing import Final, NamedTuple

from dref_django.core.durations import microseconds_of
from dref_django.core.parsing import bare


class Field(NamedTuple):
    name: str
    values: range
    names: tuple[str, ...] = ()
    """The English names of the values. Not those of `calendar`, which follow the locale."""


SECOND: Final = Field("second", range(60))
MINUTE: Final = Field("minute", range(60))
HOUR: Final = Field("hour", range(24))
DAY: Final = Field("day of the month", range(1, 32))
MONTH: Final = Field(
    "month",
    range(1, 13),
    (
        "january", "february", "march", "april", "may", "june",
        "july", "august", "september", "october", "november", "december",
    ),
)  # fmt: skip
WEEKDAY: Final = Field(
    "day of the week", range(7), ("sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday")
)
FIELDS: Final = (SECOND, MINUTE, HOUR, DAY, MONTH, WEEKDAY)

NICKNAMES: Final = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
_ZONE: Final = re.compile(r"(?:CRON_)?TZ\s*=\s*(\S+)\s*", re.IGNORECASE)
_RANGE: Final = re.compile(r"(\w+)-(\w+)(?:/(0*[1-9][0-9]{0,8}))?")


class Line(NamedTuple):
    fields: str = ""
    """Five or six fields for cronsim; "" for `@every`."""
    zone: str | None = None
    """The time zone that `CRON_TZ=` names, if any."""
    every: float | None = None
    """The interval of `@every` in seconds; None for other expressions."""


def read_line(typed: str) -> Line:
    """Parses a cron expression. Raises ValueError with the cause, but leaves range checks to cronsim."""
    text, zone = _plain(typed), None
    if named := _ZONE.match(text):
        text, zone = text[named.end() :], bare(named[1])
    words = text.split()
    if words and words[0].lower() == "@every":
        return Line(zone=zone, every=_seconds("".join(words[1:]).lower()))
    if text.startswith("@"):
        return Line(_nickname(" ".join(words).lower()), zone)
    if len(words) not in (5, 6, 7) or re.match(r"[./~$]", words[-1]):
        raise ValueError(
            "it needs five fields (minute, hour, day of the month, month, day of the week), "
            "or six with the second first, and no command after them"
        )
    if len(words) == 7 or (len(words) == 6 and "?" in (words[3], words[5])):
        words = _from_quartz(words)
    fields = " ".join(_field(field, word) for field, word in zip(FIELDS[-len(words) :], words, strict=True))
    # The text is stored with the schedule's state. If it changed, even by a space, the timetable would count as new.
    return Line(typed if fields.split() == typed.split() else fields, zone)


def without_needless_steps(fields: str) -> str:
    """Removes the step from each range of one value in a valid expression. cronsim 2.7 reads `5-5/10` as `5/10`."""
    words = fields.split()
    pairs = zip(FIELDS[-len(words) :], words, strict=True)
    return " ".join(",".join(_without_needless_step(field, term) for term in word.split(",")) for field, word in pairs)


def _without_needless_step(field: Field, term: str) -> str:
    ends = _RANGE.fullmatch(term)
    if ends and _number(field, ends[1]) == _number(field, ends[2]):
        return ends[1]
    return term


def doubts(fields: str) -> list[str]:
    """Returns a warning for each part of a valid cron expression that probably does not mean what was intended."""
    words = fields.split()
    found = [
        f"a step cannot be longer than its field, so {word!r} matches only a single {field.name}; use every= for such "
        "a period"
        for field, word in zip(FIELDS[-len(words) :], words, strict=True)
        if (step := re.fullmatch(r"[*0]/([0-9]+)", word)) and int(step[1]) > len(field.values)
    ]
    if len(words) == 6 and words[2] == "*" and words[5] == "0":
        found.append(
            "the first of six fields is the second, and the last one is the day of the week. If the last 0 is meant "
            "as the second, as in croniter, leave it out; if it is meant as Sunday, write sun"
        )
    return found


def spelled(values: Iterable[int]) -> str:
    """Formats numbers as a cron field, such as "1-5,9"."""
    runs = groupby(enumerate(sorted(set(values))), key=lambda pair: pair[1] - pair[0])
    ranges = [[value for _, value in run] for _, run in runs]
    return ",".join(f"{each[0]}-{each[-1]}" if len(each) > 1 else str(each[0]) for each in ranges)


def _plain(typed: str) -> str:
    """Removes a comment, quotes and extra spaces. Operators' lines are stored as typed, so all of this must stay."""
    text = "".join(each for each in unicodedata.normalize("NFKC", typed) if unicodedata.category(each) != "Cf")
    text = re.sub(r"(?m)(^|\s)#.*", "", re.sub(r"[\u2010-\u2015\u2212]", "-", text))
    text = bare(re.sub(r"[`\u2018\u2019]", '"', text))
    return re.sub(r" ?([,-]) ?", r"\1", " ".join(text.split()))


def _nickname(word: str) -> str:
    if word == "@reboot":
        raise ValueError("a cluster has no single start time; to run a job once per deployment, see once()")
    if word not in NICKNAMES:
        raise ValueError(f"the forms with @ are {', '.join(NICKNAMES)} and @every 1h30m")
    return NICKNAMES[word]


def _seconds(period: str) -> float:
    microseconds = microseconds_of(period)
    if microseconds is None:
        raise ValueError("@every takes a period with units, such as @every 1h30m")
    return microseconds / 1e6


def _from_quartz(words: list[str]) -> list[str]:
    if words[6:] not in ([], ["*"], ["?"]):
        raise ValueError(f"it has a seventh field, {words[6]!r}; a year or a command cannot be given")
    if re.search(r"(^|[,-])[0-9]", words[5]):
        raise ValueError(
            f"the day of the week {words[5]!r} is ambiguous: 1 is Sunday in Quartz, and Monday in cron and Spring. "
            "Write names, such as mon-fri"
        )
    return words[:6]


def _field(field: Field, word: str) -> str:
    if word != "?":
        return ",".join(_term(field, term) for term in word.split(","))
    if field not in (DAY, WEEKDAY):
        raise ValueError(f"? stands for any day, but is in the place of the {field.name}; six fields have no year")
    return "*"


def _term(field: Field, term: str) -> str:
    if field is WEEKDAY and term[-1:] in ("L", "l") and (day := _named(field, term[:-1])) is not None:
        return f"{day}L"
    term = re.sub(r"[A-Za-z]{4,}", lambda name: name[0] if _named(field, name[0]) is None else name[0][:3], term)
    if (ends := _RANGE.fullmatch(term)) is None:
        return term
    first, last = _number(field, ends[1]), _number(field, ends[2])
    if first is None or last is None or first <= last:
        return term
    wrapped = [*range(first, field.values.stop), *range(field.values.start, last + 1)]
    return spelled(wrapped[:: int(ends[3] or 1)])


def _named(field: Field, word: str) -> int | None:
    """Returns the number of the month or weekday whose name begins with `word` (three or more letters), or None."""
    found = (value for value, name in enumerate(field.names, field.values.start) if name.startswith(word.lower()))
    return next(found, None) if len(word) >= 3 else None


def _number(field: Field, word: str) -> int | None:
    if not (word.isascii() and word.isdigit()):
        return _named(field, word)
    is_sunday = field is WEEKDAY and int(word) == 7
    return int(word) if is_sunday or int(word) in field.values else None
