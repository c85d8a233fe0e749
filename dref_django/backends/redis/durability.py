"""Finds the set-ups in which Redis loses values: a database shared with a cache, eviction, and no persistence."""

import time
from collections.abc import Iterator
from typing import Any, Final

from django.core.checks import CheckMessage, Error, Info, Warning  # noqa: A004
from redis.exceptions import RedisError

from dref_django.backends.retry import NotSent, ReplyLost
from dref_django.backends.settings import is_production
from dref_django.exceptions import DRefError

from .caches import place, redis_caches
from .exchanges import parse_info
lazy from .backend import RedisBackend

QUESTIONS: Final = ((b"INFO",), (b"CONFIG", b"GET", b"maxmemory-policy"), (b"CONFIG", b"GET", b"save"))
_APPEND_ONLY: Final = (  # in this order, because a server that starts with `appendonly yes` ignores its snapshot
    "Run `CONFIG SET appendonly yes` on the server, and then add `appendonly yes` to its configuration."
)
_NO_EVICTION: Final = "Set `maxmemory-policy noeviction` on the server. A cache and refs need separate servers."


def check(backend: RedisBackend, timeout: float) -> list[CheckMessage]:
    """Returns errors for the set-ups that lose values without any crash. What the server does not tell passes."""
    messages = list(_shared_with_cache(backend)) if is_production() else []
    try:
        answers = backend.run(backend.operations.ask(*QUESTIONS), time.monotonic() + timeout)
    except NotSent, ReplyLost, DRefError:
        return messages
    where = backend.server.where
    facts = facts_in(answers)
    if _evicts(facts) and facts.get("maxmemory") != "0":
        text = f"{where} evicts keys when its memory is full (maxmemory-policy {facts['maxmemory_policy']})"
        # docs: `migrate`, `--deploy`: Redis evicts keys when its memory is full
        messages.append(_error(f"{text}: refs and locks may vanish.", _NO_EVICTION, "dref.E022"))
    if _lacks_append_only_file(facts) and facts.get("save") == "":
        text = f"{where} has no append-only file and takes no snapshots: any restart loses all refs."
        # docs: `migrate`, `--deploy`: Redis has neither an append-only file nor snapshots
        messages.append(_error(text, _APPEND_ONLY, "dref.E023"))
    return messages


def facts_in(answers: list[Any]) -> dict[str, str]:
    """Returns the fields of INFO, and the settings, from the answers to `QUESTIONS`. Managed servers hide some."""
    information, *options = answers
    facts = {}
    for option in options:
        if not isinstance(option, RedisError) and len(option) > 1:
            facts[bytes(option[0]).decode().replace("-", "_")] = bytes(option[1]).decode()
    if isinstance(information, RedisError):
        return facts
    return facts | parse_info(information)


def lesser_risks(where: str, facts: dict[str, str]) -> Iterator[CheckMessage]:
    """Yields the risks that only `check --deploy` reports, because they need a crash or another setting."""
    if _evicts(facts) and facts.get("maxmemory") == "0":
        yield Warning(
            f"{where} will evict keys once it has a memory limit (maxmemory-policy {facts['maxmemory_policy']}).",
            hint=_NO_EVICTION,
            id="dref.W022",  # docs: Redis has a policy that evicts keys, but no memory limit yet
        )
    if not _lacks_append_only_file(facts) or facts.get("save") == "":
        return
    text = f"{where} has no append-only file: a crash reverts refs to the last snapshot, if there is one."
    if is_production() and facts.get("connected_slaves") == "0":
        # docs: `--deploy`: Redis has neither an append-only file nor a replica, so a crash loses the latest writes
        yield _error(text, _APPEND_ONLY, "dref.E028")
    else:
        # docs: Redis has no append-only file, but it has a replica, or `DEBUG` is on
        yield Info(text, hint=_APPEND_ONLY, id="dref.I023")


def check_settings(backend: RedisBackend) -> list[CheckMessage]:
    """Returns warnings for development. In production, `check` reports the same as errors."""
    return [] if is_production() else list(_shared_with_cache(backend))


def _evicts(facts: dict[str, str]) -> bool:
    return facts.get("maxmemory_policy", "noeviction") != "noeviction"


def _lacks_append_only_file(facts: dict[str, str]) -> bool:
    return facts.get("aof_enabled") == "0" and facts.get("loading") != "1"  # Redis turns it off while it loads it


def _error(text: str, hint: str, check_id: str) -> Error:
    return Error(text, hint=f'{hint} To accept the loss, add "{check_id}" to SILENCED_SYSTEM_CHECKS.', id=check_id)


def _shared_with_cache(backend: RedisBackend) -> Iterator[CheckMessage]:
    caches = redis_caches()
    free = min(set(range(1, len(caches) + 2)) - {cache.database for cache in caches.values()})
    for alias, cache in caches.items():
        if (place(cache), cache.database) != (place(backend.server), backend.server.database):
            continue
        text = (
            f"The refs of {backend.params.setting} share a database with the cache {alias!r}, "
            "whose clear() empties the whole database (FLUSHDB): values are lost, and locks get second holders."
        )
        hint = (
            f"Give the refs a database of their own: OPTIONS = {{'DB': {free}}}, or a URL ending in /{free}. "
            "If the server has only one database, use a separate server. Existing values are not moved "
            "automatically: copy them with `manage.py dref copy`, or move the cache instead."
        )
        if is_production():
            # docs: `migrate`, `--deploy`: a cache uses the same Redis database; see docs/operations/lost_store.md
            yield _error(text, hint, "dref.E021")
        else:
            # docs: a cache uses the same Redis database, and `DEBUG` is on
            yield Warning(text, hint=hint, id="dref.W021")
