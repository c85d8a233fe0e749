"""The admin's page of `Presence` rooms and their members."""

from itertools import islice
from typing import Any, Final

from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _

from dref_django import backends
from dref_django.admin import rights
from dref_django.admin.layout import Layout
from dref_django.admin.search import SCAN_SIZE, Search
from dref_django.backends.damaged_entries import scan_past_damage
from dref_django.core.commands import Scan
from dref_django.core.cursors import skip_to
from dref_django.core.names import GROUP_SEPARATOR, grouped
from dref_django.locks.presence.presence import Presence
from dref_django.locks.presence.presence_publisher import GROUP

PAGE: Final = 25
"""The number of rooms on one admin page. Showing the page reads the members of each room."""
NAMED: Final = 20
"""How many members of a room are listed by name; the others are only counted."""
_LAST: Final = "\U0010ffff"


def presence(layout: Layout, request: HttpRequest) -> HttpResponse:
    rights.demand(rights.may_see_refs(request))
    search = Search(request)

    def read(after: str) -> tuple[list[str], str]:
        rooms, after = _rooms(after, layout.using)
        return [room for room in rooms if search.matches(room)], after

    rows = [row for room in search.scan(read, _cursor_after, PAGE) if (row := _row(room, layout.using))["count"]]
    return layout.render("presence.html", {"title": _("Presence"), "rows": rows, **search.context()})


def _rooms(after: str, using: str) -> tuple[list[str], str]:
    """Returns the next sorted room names past the cursor `after`, and the next cursor, or "" at the end."""
    reply = scan_past_damage(backends.get_backend(using), Scan(GROUP + GROUP_SEPARATOR, after, SCAN_SIZE))
    rooms = list(dict.fromkeys(row.name.split(GROUP_SEPARATOR)[1] for row in reply.page))
    if rooms and reply.cursor:  # a room has one entry per process, so skip the rest of them
        return rooms, skip_to(reply.cursor, max(reply.cursor, _cursor_after(rooms[-1])))
    return rooms, reply.cursor


def _cursor_after(room: str) -> str:
    return grouped(room, GROUP) + GROUP_SEPARATOR + _LAST


def _row(room: str, using: str) -> dict[str, Any]:
    members = Presence(room, using=using).list()
    named = [_member(member, info) for member, info in islice(members.items(), NAMED)]
    return {"room": room, "count": len(members), "members": named, "others": len(members) - NAMED}


def _member(member: str, info: dict[str, Any]) -> tuple[str, str]:
    """Returns a member's title and details. The title has its name, because a page's member is only a primary key."""
    details = ", ".join(f"{key}: {value}" for key, value in info.items())
    name = info.get("name")
    if name and name != member:
        return f"{name} ({member})", details
    return member, details
