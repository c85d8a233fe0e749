"""Keeps a forked child from using its parent's pools of database connections.

A thread of ours may query the database while a server loads the application. A pool keeps that connection open, and
the workers that inherit it would get each other's rows. Closing it in time is not enough: a fork can come in mid-query.
"""

import sys
from typing import Any, Final

_inherited: Final[list[object]] = []
"""The parent's pools. They are never closed or collected, because that would end the parent's sessions."""


def forget_pools() -> None:
    """Makes Django's PostgreSQL engine and django-db-connection-pool create new pools. Call it in a forked child."""
    registries: list[dict[str, Any]] = []
    if engine := getattr(sys.modules.get("django.db.backends.postgresql.base"), "DatabaseWrapper", None):
        registries.append(engine._connection_pools)
    if (container := getattr(sys.modules.get("dj_db_conn_pool.core"), "pool_container", None)) is not None:
        registries.append(container)
    for pools in registries:
        _inherited.extend(pools.values())
        pools.clear()
