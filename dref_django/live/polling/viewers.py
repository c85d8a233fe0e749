"""Caches the members of the rooms that `{% dref_presence %}` shows, so that a poll reads only one version.

Each join or leave changes that version. A member that expires does not, so a copy ends when the first can expire.
"""

from typing import Any, Final, NamedTuple

from django.utils.crypto import salted_hmac

from dref_django.backends.base import Backend
from dref_django.backends.flows import Flow
from dref_django.core.process import lifecycle
from dref_django.live.protocol.json_view import to_json, view_of
from dref_django.live.rendering.parts import Part
from dref_django.live.sources.rooms import VISITED, value_of
from dref_django.locks.presence.presence import read_room

LONGEST: Final = 15.0
"""The most seconds for which a copy is used. Processes of releases before 0.14 do not change the version."""
MAX_ROOMS: Final = 10_000
MAX_TEXTS: Final = 8


class Viewers(NamedTuple):
    value: dict[str, Any]
    digest: str
    """Identifies the value. It is keyed, or a page that shows only the count could test guesses of the names."""
    version: int
    until: float
    texts: dict[str, str]
    """The JSON that pages get, by watched name. After a join, all pages of the room ask for the same."""

    def text_of(self, name: str) -> str:
        if (text := self.texts.get(name)) is None:
            text = to_json(Part.named(name).of(self.value))
            if len(self.texts) < MAX_TEXTS:
                self.texts[name] = text
        return text


class ViewersCache:
    """The rooms of one backend that polls have read in this process. Thread-safe."""

    def __init__(self, backend: Backend) -> None:
        self._clock = backend.clock.monotonic
        self._rooms: dict[str, Viewers] = {}
        self._next_cleanup = 0.0

    def get(self, room: str, version: int) -> Viewers | None:
        """Returns the room's members if they are known. `version` is that of `changes_of(room)`, as it is now."""
        found = self._rooms.get(room)
        if found is None or found.version != version or found.until <= self._clock():
            return None
        return found

    def read(self, room: str, version: int) -> Flow[Viewers]:
        """Reads the room's members and remembers them. `version` must have been read first."""
        now = self._clock()
        members, seconds = yield from read_room(room)
        value = view_of(value_of(VISITED + room, members))
        digest = salted_hmac("dref_django.live.viewers", to_json(value), algorithm="sha256").hexdigest()
        found = Viewers(value, digest, version, now + min(seconds, LONGEST), {})
        if now >= self._next_cleanup:
            self._next_cleanup = now + LONGEST
            self._rooms = {name: each for name, each in self._rooms.copy().items() if each.until > now}
        if room in self._rooms or len(self._rooms) < MAX_ROOMS:
            self._rooms[room] = found
        return found


cache_of: Final = lifecycle.PerBackend(lifecycle.Stage.PRESENCE, ViewersCache, on_discard=lambda cache: None)
