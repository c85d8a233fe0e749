"""Finds the inspector's pages that have something to show in this project."""

from typing import Final

from django.core.exceptions import ImproperlyConfigured
from django.utils.translation import gettext_lazy as _

from dref_django import backends
from dref_django.backends.flows import pages
from dref_django.core.commands import Scan
from dref_django.core.names import GROUP_SEPARATOR
from dref_django.exceptions import DRefError
from dref_django.limits.catalog import limits
from dref_django.locks import inspection
from dref_django.locks.presence import presence_publisher
from dref_django.logs.log import declared_logs
from dref_django.logs.pages import REGISTER
from dref_django.schedules import undeclared
from dref_django.schedules.declared import schedules
from dref_django.series.pages import PREFIX as SERIES_PREFIX
from dref_django.series.series import declared_series

TITLES: Final = {
    "changelist": _("Refs"),
    "locks": _("Locks"),
    "elections": _("Elections"),
    "presence": _("Presence"),
    "schedules": _("Schedules"),
    "series": _("Series"),
    "logs": _("Logs"),
    "limits": _("Limits"),
    "health": _("Health"),
}
ALWAYS: Final = frozenset({"changelist", "locks", "health"})
"""The tabs that are always shown. Locks are not declared, and are held too briefly to tell if a project uses any."""


def in_use(using: str) -> frozenset[str]:
    """Returns the admin tabs to show: the standard ones, and those of features in use. After a backend error, all."""
    try:
        found = {
            "elections": any(inspection.locks(kind="election", using=using)),
            "presence": _is_stored(presence_publisher.GROUP + GROUP_SEPARATOR, using),
            "schedules": schedules(using) or undeclared.find(using),
            "series": declared_series(using) or _is_stored(SERIES_PREFIX, using),
            "logs": declared_logs(using) or _is_stored(REGISTER, using),
            "limits": limits(using),
        }
    except DRefError, ImproperlyConfigured:  # the health page shows it
        return frozenset(TITLES)
    return ALWAYS | {page for page, is_used in found.items() if is_used}


def _is_stored(prefix: str, using: str) -> bool:
    return any(pages(backends.get_backend(using), Scan(prefix, limit=1)))
