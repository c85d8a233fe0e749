"""Lets a list show entries that another program has overwritten. Other scans, such as a backup's, fail at them."""

from dref_django.core.commands import Reply, Scan
from dref_django.exceptions import DRefError

lazy from .base import Backend


class DamagedEntries(DRefError):
    """Raised by a `Scan` whose page has entries that cannot be read, such as Redis keys of the wrong type."""

    reply: Reply
    """The whole page. The row of a damaged entry has the version `ABSENT`."""


def scan_past_damage(backend: Backend, command: Scan) -> Reply:
    """Returns one page of a scan, in which a damaged entry has a row with the version `ABSENT`."""
    try:
        (reply,) = backend.execute([command])
    except DamagedEntries as error:
        return error.reply
    return reply
