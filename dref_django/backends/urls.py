"""Turns the URL of a backend into the dict that DREF_BACKEND would hold.

No message here shows a part of the URL that may be a password.
"""

import re
from collections.abc import Callable, Collection, Mapping
from difflib import get_close_matches
from typing import Any, Final
from urllib.parse import SplitResult, parse_qsl, unquote, unquote_plus, urlsplit

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

_SCHEME: Final = re.compile(r"([A-Za-z][A-Za-z0-9+]*)://")
REDIS_OPTIONS: Final = ("CLUSTER", "MAX_CONNECTIONS", "WAIT_REPLICAS", "SHARDED_NOTICES")
_THIS_HOST: Final = ("", "localhost", "127.0.0.1", "::1")
_ENCODE: Final = "Percent-encode special characters in the password: %40 for @, %2F for /, %23 for #, %3F for ?."


class _Invalid(Exception):
    """A backend URL is invalid. Unlike a library's ValueError, the message contains no part of the URL."""


def is_url(text: str) -> bool:
    return _SCHEME.match(text) is not None


def entry_of(where: str, text: str, keys: Collection[str]) -> dict[str, Any]:
    """Parses a backend URL into BACKEND, OPTIONS and any of the settings `keys`. Raises ImproperlyConfigured."""
    scheme, _, rest = text.partition("://")
    scheme = scheme.lower()
    if scheme not in _KINDS:
        known = ", ".join(f"{each}://" for each in _KINDS)
        raise ImproperlyConfigured(
            f"{where}: no backend has URLs that begin with {scheme}://; supported schemes are {known}."
        )
    kind, options_of = _KINDS[scheme]
    try:
        url = _split(scheme, rest)
        query = {name.upper(): value for name, value in parse_qsl(url.query, keep_blank_values=True)}
        own = {key: query.pop(key) for key in keys if key in query}
        if kind == "redis":
            _refuse_misspelt(query, [*keys, *REDIS_OPTIONS])
        return {"BACKEND": kind, **own, "OPTIONS": options_of(url, query)}
    except _Invalid as error:
        cause = str(error)
    except ValueError:
        cause = f"Its host or port is invalid. {_ENCODE}"
    raise ImproperlyConfigured(f"{where}: the {scheme}:// URL cannot be used. {cause}")


def with_parameters(url: str, is_kept: Callable[[str], bool]) -> str:
    """Returns the URL with only those query parameters whose names `is_kept` accepts. Their spelling is unchanged."""
    address, _, query = url.partition("#")[0].partition("?")
    kept = [each for each in query.split("&") if each and is_kept(unquote_plus(each.partition("=")[0]))]
    if not kept:
        return address
    return f"{address}?{'&'.join(kept)}"


def _split(scheme: str, rest: str) -> SplitResult:
    before, mark, after = rest.partition("?")
    if scheme == "raft":  # urlsplit takes only one host
        hosts, slash, path = before.partition("/")
        return SplitResult(scheme, hosts, slash + path, after, "")
    url = urlsplit(f"{scheme}://{before}{mark}{after}")
    if "#" in rest or (url.netloc and "@" in url.path) or "@" in url.query.partition("=")[0]:
        raise _Invalid(_ENCODE)  # else a part of the password would be taken for the host, which messages show
    return url


def _refuse_misspelt(query: Collection[str], known: Collection[str]) -> None:
    """Raises `_Invalid` for a query parameter that resembles a `known` one. Unknown ones go to redis-py or are ignored,
    so a misspelled `key_prefix` would lead to another site's refs."""
    for name in query:
        if name in known or name.startswith(("SOCKET_", "SSL_")):
            continue
        if similar := get_close_matches(name, known, n=1, cutoff=0.8):
            raise _Invalid(f"A query parameter is misspelled. Write {similar[0].lower()}.")


def _memory(url: SplitResult, query: Mapping[str, str]) -> dict[str, Any]:
    if url.netloc or url.path.strip("/") or query:
        raise _Invalid("Write memory://; it has no host, path or options.")
    return {}


def _redis(url: SplitResult, query: Mapping[str, str]) -> dict[str, Any]:
    if url.scheme != "unix" and not re.fullmatch(r"/?[0-9]*/?", url.path):  # redis-py would take database 0
        raise _Invalid("Its path must be the number of a database, as in redis://host:6379/1.")
    options = {name: query[name] for name in REDIS_OPTIONS if name in query}
    whole = f"{url.scheme}://{url.netloc}{url.path}?{url.query}"
    # The parameters that have become keys or options are removed, or the backend would warn that it ignores them.
    remaining = query.keys() - options.keys()
    return {"URL": with_parameters(whole, lambda name: name.upper() in remaining), **options}


def _raft(url: SplitResult, query: Mapping[str, str]) -> dict[str, Any]:
    if "@" in url.netloc:
        raise _Invalid(
            "It takes no user or password. Nodes authenticate each other with SECRET_KEY, or OPTIONS['SECRET']."
        )
    parts = {"NODES": url.netloc, "DATA_DIR": "" if url.path == "/" else unquote(url.path)}
    return {**{name: part for name, part in parts.items() if part}, **query}


def _postgres(url: SplitResult, query: Mapping[str, str]) -> dict[str, Any]:
    """Returns the OPTIONS for a postgres:// URL, whose address only selects the matching alias of DATABASES. An alias
    is needed because `migrate` makes the tables, and transactions are Django's."""
    server = _server(query.get("HOST") or unquote(url.hostname or ""), query.get("PORT") or url.port)
    name, user = unquote(url.path.removeprefix("/")), unquote(url.username or "")
    found = {
        alias: database
        for alias, database in settings.DATABASES.items()
        if _server(database.get("HOST") or "", database.get("PORT")) == server and _is_named(database, name)
    }
    if not found:
        raise _Invalid(
            "No alias of DATABASES has its host, port and database. Add it there, and run "
            "`manage.py migrate --database ALIAS`."
        )
    alias = min(found, key=lambda alias: (found[alias].get("USER") != user, alias != "default"))
    return {"DATABASE_ALIAS": alias, **{name: query[name] for name in ("POOL_SIZE", "LOCKS") if name in query}}


def _server(host: str, port: object) -> tuple[str, str]:
    return "" if host.lower() in _THIS_HOST else host.lower(), str(port or 5432)


def _is_named(database: Mapping[str, Any], name: str) -> bool:
    """Whether this entry of DATABASES is the database `name`, also after the test runner has renamed it.

    An entry that was renamed to its own TEST["NAME"] matches every `name`, because its original name is gone.
    """
    in_tests = database.get("TEST", {}).get("NAME") or f"test_{name}"
    return (
        re.fullmatch(rf"{re.escape(name)}|{re.escape(str(in_tests))}(_(gw)?\d+)?", str(database.get("NAME")))
        is not None
    )


_KINDS: Final[dict[str, tuple[str, Callable[[SplitResult, Mapping[str, str]], dict[str, Any]]]]] = {
    **dict.fromkeys(("redis", "rediss", "valkey", "valkeys", "unix"), ("redis", _redis)),
    **dict.fromkeys(("postgres", "postgresql", "postgis"), ("postgres", _postgres)),
    "raft": ("raft", _raft),
    "memory": ("memory", _memory),
}
