"""Makes a page with `{% dref_presence %}` a member of its room: joins, renews and leaves.

A page that polls adds its visits to a poll when they are due. Any other page sends a poll of the type "visit", which
reads nothing. So membership works alike for all transports, and outlasts a connection or a worker.

A page joins only when it asks for a pass, as the user of that request. A token names no member.
"""

import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple

from django.http import HttpRequest

from dref_django import backends
from dref_django.backends import scopes
from dref_django.backends import settings as conf
from dref_django.backends.flows import Flow, drive
from dref_django.core.commands import check_name
from dref_django.exceptions import Unavailable, ValueTooLarge
from dref_django.live import policy as policies
from dref_django.live.protocol import wire
from dref_django.live.sources.rooms import VISITED, room_of
from dref_django.locks.presence.presence import checked_info
from dref_django.locks.presence.presence_visits import HIDDEN, Visit

from . import timeouts
from .watch_list import WatchList, asking, result_of, whole_name

logger = logging.getLogger("dref_django")

MAX_VISITS: Final = 100
"""The most visits that one poll handles. The page sends the others again."""


class Place(NamedTuple):
    """A visit that a page has sent. `key` is "dref.viewers:<room>", perhaps with a backend's alias."""

    key: str
    alias: str
    visit: Visit


def members(request: HttpRequest, asked: wire.ClientRequest, watched: WatchList) -> dict[Place, bytes]:
    """Asks the policy how the poll's user is listed in each room that the page visits. Returns what to store."""
    places = _allowed(asked, watched)
    if not places:
        return {}
    policy = policies.configured()
    with asking(request, asked, policy) as (user, held):
        with_token = set(map(_room_key, held.valid(user, watched.others)))
        contents = {}
        for place in places:
            ask = partial(_content, policy, user, place, place.key in with_token)
            contents[place] = result_of(ask, policy.allows, policy.member)
        return contents


async def _content(policy: policies.EitherPolicy, user: Any, place: Place, has_token: bool) -> bytes:
    room = place.visit.room
    if scopes.of_visitor(room, room) != room:  # a token for anybody, from a page of another schema
        return HIDDEN
    if not await policies.allowed(policy.allows, user, [policies.Rendered(room) if has_token else room], policies.JOIN):
        return HIDDEN
    try:
        member, info = await policies.member_of(policy, user, room)
        content = place.visit.content(member and check_name(member), checked_info(room, info))
        if len(content) > backends.get_backend(place.alias).params.max_value_size:
            raise ValueTooLarge(f"presence {room!r}: the member is larger than MAX_VALUE_SIZE")
    except Exception:  # the policy may raise anything
        logger.exception("dref: a page could not join the room %r", room)
        return HIDDEN
    return content


def join(contents: Mapping[Place, bytes]) -> dict[str, float]:
    """Stores the visits that `members` has returned. Returns the seconds that each has left, by key."""
    return _run(list(contents), lambda place: place.visit.begin(contents[place]))


def renew(asked: wire.ClientRequest, watched: WatchList) -> dict[str, float]:
    """Renews a poll's visits. Returns the seconds that each has left, by key. With 0, the page must join again."""
    return _run(_allowed(asked, watched), lambda place: place.visit.renew())


def leave(asked: wire.ClientRequest) -> None:
    """Ends a page's visits. It needs no pass, because a page that is left by signing out has none any more."""
    _run(_places(asked), lambda place: place.visit.end())


def _run(places: list[Place], flow_of: Callable[[Place], Flow[int | None]]) -> dict[str, float]:
    left = {}
    for alias in {place.alias for place in places}:
        with suppress(Unavailable), timeouts.limited(f"the visits of {alias!r}"):
            backend = timeouts.LimitedBackend(alias)
            for place in places:
                if place.alias == alias:
                    left[place.key] = (drive(backend, flow_of(place)) or 0) / 1e6
    return left


def _places(asked: wire.ClientRequest) -> list[Place]:
    places = []
    for key, id_ in islice(asked.visits().items(), MAX_VISITS):
        name, alias = wire.split_key(key)
        alias = alias or conf.DEFAULT_ALIAS
        if name.startswith(VISITED) and (room := room_of(name)) is not None and alias in conf.aliases():
            places.append(Place(key, alias, Visit(room, id_)))
    return places


def _allowed(asked: wire.ClientRequest, watched: WatchList) -> list[Place]:
    """Returns the visits of a poll whose rooms the page may watch as a tag does."""
    places = _places(asked)
    if not places:
        return []
    allowed = set(map(_room_key, watched.others))
    return [place for place in places if place.key in allowed]


def _room_key(key: str) -> str:
    """Returns a watched key without the fields that it selects."""
    _, separator, alias = key.partition(wire.ALIAS_SEPARATOR)
    return whole_name(key) + separator + alias
