"""Keeps our connections out of the pools of django-db-geventpool and django-db-connection-pool.

The requests that wait for us may hold all of such a pool's connections.
"""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any, Final

GEVENTPOOL: Final = "django_db_geventpool."
CONNECTION_POOL: Final = "dj_db_conn_pool."
POOL_PARAMS: Final = ("MAX_CONNS", "REUSE_CONNS", "connect")
"""Parameters that django-db-geventpool passes to its pool, not to psycopg."""


def adds_only_pool(wrapper: Any, params: dict[str, Any]) -> bool:
    """Whether `params` are all that the engine connects with. A project's subclass or function may fetch a login."""
    return type(wrapper).__module__.startswith((GEVENTPOOL, CONNECTION_POOL)) and "connect" not in params


@contextmanager
def separate_pool(wrapper: Any, params: dict[str, Any]) -> Iterator[None]:
    """Gives a wrapper of django-db-geventpool a pool of its own, and empties that afterwards. Ignores other engines.

    Django reads `wrapper.pool` for each new connection. That would create the site's pool if it is missing, and tie it
    to the calling thread, which may be about to end.
    """
    getter = getattr(getattr(type(wrapper), "pool", None), "fget", None)
    if getter is None or not getter.__module__.startswith(GEVENTPOOL):
        yield
        return
    with closing(wrapper.pool_class(**params)) as pool:
        wrapper._pool = pool
        yield
