"""The admin's page of `Presence` rooms and their members."""

from itertools import islice
from typing import Any, Final

from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _

from dref_django.admin import rights
from dref_django.admin.layout import Layout
from dref_django.admin.search import Search
from dref_django.core.names import GROUP_SEPARATOR
from dref_django.locks.presence.presence import Presence
from dref_django.locks.presence.presence_publisher import GROUP

PAGE: Final = 25
"""The number of rooms on one admin page. Showing the page reads the members of each room."""
NAMED: Final = 20
"""How many members of a room are listed by name; the others are only counted."""


def presence(layout: Layout, request: HttpRequest) -> HttpResponse:
    rights.demand(rights.may_see_refs(request))
    search = Search(request)
    rooms = search.names(layout.using, GROUP + GROUP_SEPARATOR, (), PAGE)
    rows = [row for room in rooms if (row := _row(room, layout.using))["count"]]
    return layout.render("presence.html", {"title": _("Presence"), "rows": rows, **search.context()})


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
