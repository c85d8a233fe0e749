"""Checks what a page may watch: by the signed rights that it holds, and by asking the project's policy."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

from dref_django.live.policy import FOLLOW, PRESENCE, WATCH, Ask, EitherPolicy, Rendered, allowed
from dref_django.live.protocol import wire
from dref_django.live.rendering.parts import Part
from dref_django.live.sources.changed import changed_log_of, changed_of
from dref_django.live.sources.charts import series_of
from dref_django.live.sources.flags import flag_of
from dref_django.live.sources.rooms import room_of

from .signed_rights import HeldRights


async def watchable(policy: EitherPolicy, held: HeldRights, user: Any, keys: Collection[str]) -> set[str]:
    """Returns the keys that the user may watch: refs, their changes, flag results, series and members of rooms."""
    rendered = held.valid(user, keys)
    # In two rounds: a right for one part of a ref must not answer for the whole.
    by_right = await _ask_policy(policy, user, rendered, Rendered)
    by_name = await _ask_policy(policy, user, {*keys} - rendered, str)
    return by_right | by_name


async def _ask_policy(policy: EitherPolicy, user: Any, keys: Iterable[str], kind: type[str]) -> set[str]:
    """Asks about what the keys are derived from, with names of that `kind`."""
    rooms, logs, refs = {}, {}, {}
    for key in keys:
        name = Part.named(wire.split_key(key)[0]).whole
        if (room := room_of(name)) is not None:
            rooms[key] = room
        elif (log := changed_log_of(name)) is not None:
            logs[key] = log
        else:
            refs[key] = flag_of(name) or changed_of(name) or series_of(name) or name

    async def ask(question: Ask, names: dict[str, str], action: str) -> set[str]:
        may = await allowed(question, user, set(map(kind, names.values())), action)
        return {key for key, name in names.items() if name in may}

    granted = await ask(policy.allows, rooms, PRESENCE)
    granted |= await ask(policy.allows, refs, WATCH)
    granted |= await ask(policy.allows_log, logs, FOLLOW)
    return granted
