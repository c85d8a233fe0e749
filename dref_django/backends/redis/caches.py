"""Finds Django's caches on the backend's server, and the sign that several sites use that server."""

from contextlib import suppress

from django.conf import settings
from django.core.checks import CheckMessage, Error
from django.core.exceptions import ImproperlyConfigured

from dref_django.backends import settings as conf
from dref_django.backends.base import Params

from .options import Server, read_options
lazy from .backend import RedisBackend


def redis_caches() -> dict[str, Server]:
    """Returns the server of each alias in CACHES that is on Redis."""
    caches = {}
    for alias in settings.CACHES:
        with suppress(ImproperlyConfigured, ValueError):  # it is not on Redis, or has problems of its own
            caches[alias] = read_options(Params(options={"CACHE_ALIAS": alias})).server
    return caches


def place(server: Server) -> object:
    """Returns a value that is equal for all databases of one server."""
    if server.sentinels:
        return frozenset(server.sentinels), server.service
    host, port = server.address
    return server.path or ("localhost" if host in ("127.0.0.1", "::1") else host, port)


def check_separation(backend: RedisBackend) -> list[CheckMessage]:
    """Returns an error if a cache on the same server is kept from other sites by something that refs ignore.

    The cache's prefix cannot serve as ours, because many sites change it with each release.
    """
    params, ours = backend.params, backend.server
    borrowed = None if params.options.get("URL") else params.options.get("CACHE_ALIAS", "default")
    for alias, cache in redis_caches().items():
        has_prefix = settings.CACHES[alias].get("KEY_PREFIX") and place(cache) == place(ours)
        if has_prefix or (alias == borrowed and cache.database not in (0, ours.database)):
            text = (
                f"{params.setting} needs a KEY_PREFIX. The prefix and database number of the cache {alias!r} don't "
                "apply to refs, so sites on this server, such as staging and production, would share values and locks."
            )
            # docs: `migrate`, `--deploy`: only a cache on the same Redis is kept apart from other sites, not the refs
            return [Error(text, hint=conf.PREFIX_ADVICE, id="dref.E029")]
    return []
