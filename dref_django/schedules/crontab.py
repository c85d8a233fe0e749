"""Reads Celery's `crontab()` objects, without importing Celery."""

from datetime import tzinfo
from typing import Any, Final, Protocol, TypeGuard

from .cron_line import DAY, HOUR, MINUTE, MONTH, WEEKDAY, Field, spelled

_ATTRIBUTES: Final = {
    "minute": MINUTE,
    "hour": HOUR,
    "day_of_month": DAY,
    "month_of_year": MONTH,
    "day_of_week": WEEKDAY,
}


class Crontab(Protocol):
    """The interface of `celery.schedules.crontab`. It also has `minute`, `hour` and so on, as sets of numbers."""

    app: Any
    nowfun: Any

    @property
    def tz(self) -> tzinfo: ...


def is_crontab(value: object) -> TypeGuard[Crontab]:
    return all(isinstance(getattr(value, name, None), set) for name in _ATTRIBUTES)


def pin_app(crontab: Crontab) -> None:
    """Binds the crontab to the current Celery app, for its time zone. A scheduler's thread would see another app."""
    crontab.app = crontab.app


def fields_of(crontab: Crontab) -> str:
    """Returns the crontab as five cron fields. Unlike in cron, the day of the month and of the week must both match."""
    return " ".join(_field(field, getattr(crontab, name)) for name, field in _ATTRIBUTES.items())


def _field(field: Field, values: set[int]) -> str:
    if values == set(field.values):
        return "*"
    if field in (MINUTE, HOUR) and len(values) > 2:
        step = sorted(values)[1]
        if values == set(field.values[::step]):
            return f"*/{step}"
    return spelled(values)
