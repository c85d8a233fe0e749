"""The admin's page of `Presence` rooms and their members."""

from __future__ import annotations

from itertools import islice
from typing import Any, Final

from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _

from dref_django import backends
from dref_django.core.commands import Row, Scan
from dref_django.core.cursors import skip_to
from dref_django.core.names import GROUP_SEPARATOR, grouped
from dref_django.locks.presence import Presence
from dref_django.locks.presence_publisher import GROUP

from . import rights
from .layout import Layout

PAGE: Final = 25
"""The number of rooms on one admin page. Showing the page reads the members of each room."""
NAMED: Final = 20
"""How many members of a room are listed by name; the others are only counted."""
_LAST: Final = "\U0010ffff"


def presence(layout: Layout, request: HttpRequest) -> HttpResponse:
    rights.demand(rights.may_see_refs(request))
    prefix, after = request.GET.get("q", ""), request.GET.get("after", "")
    rooms, more = _rooms(prefix, after, layout.using)
    context = {
        "title": _("Presence"),
        "prefix": prefix,
        "rows": [row for room in rooms if (row := _row(room, layout.using))["count"]],
        "first": layout.url("presence", q=prefix) if after else "",
        "following": layout.url("presence", q=prefix, after=rooms[-1]) if more else "",
    }
    return layout.render("presence.html", context)


def _rooms(prefix: str, after: str, using: str) -> tuple[list[str], bool]:
    """Returns up to `PAGE` sorted room names with this prefix, past the name `after`, and whether there may be more."""
    backend = backends.get_backend(using)
    rooms: list[str] = []
    cursor = _cursor_after(after) if after else ""
    while len(rooms) < PAGE:
        (reply,) = backend.execute([Scan(grouped(prefix, GROUP) if prefix else GROUP + GROUP_SEPARATOR, cursor, 1)])
        names = [row.name for row in reply.page if isinstance(row, Row)]
        if names:
            rooms.append(names[0].split(GROUP_SEPARATOR)[1])
        if not reply.cursor:
            return rooms, False
        # A room has one entry per process, so skip the rest of them.
        cursor = skip_to(reply.cursor, _cursor_after(rooms[-1])) if names else reply.cursor
    return rooms, True


def _cursor_after(room: str) -> str:
    return grouped(room, GROUP) + GROUP_SEPARATOR + _LAST


def _row(room: str, using: str) -> dict[str, Any]:
    members = Presence(room, using=using).list()
    named = [(name, ", ".join(f"{key}: {value}" for key, value in info.items())) for name, info in members.items()]
    return {"room": room, "count": len(members), "members": list(islice(named, NAMED)), "others": len(named) - NAMED}
