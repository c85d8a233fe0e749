"""The backends that tests run on, each on a key prefix of its own."""

import secrets
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

import pytest
import redis

from dref_django import backends
from dref_django.backends import Backend, Params
from dref_django.backends import settings as conf
from tests.support.patience import PATIENCE

KINDS: Final = ("memory", "raft", "redis", "postgres")
SERVED: Final = ("redis", "postgres", "nodes")
"""Those that several processes share. "nodes" is a Raft cluster of three processes, and who uses it is its client."""
SHORT_NAMES: Final = {"cluster": "redis", "sharded": "redis", "nodes": "raft"}
"""Of the backends of those kinds that are not called like them."""


def options_of(kind: str, request: pytest.FixtureRequest) -> dict[str, Any]:
    """OPTIONS with which a backend finds the test run's server, which runs from now on."""
    match kind:
        case "redis":
            return {"URL": request.getfixturevalue("redis_server").url}
        case "cluster":
            return {"URL": request.getfixturevalue("redis_cluster").url, "CLUSTER": True}
        case "sharded":
            options = options_of("cluster", request)
            with redis.Redis.from_url(options["URL"]) as client:
                if client.info("server")["redis_version"].startswith("6."):
                    pytest.skip("needs Redis 7")
            return {**options, "SHARDED_NOTICES": True}
        case "postgres":
            return {"DATABASE_ALIAS": request.getfixturevalue("postgres_tables")}
        case "raft":
            return {"DATA_DIR": request.getfixturevalue("raft_node")}
        case "nodes":
            return dict(request.getfixturevalue("raft_cluster").options())
        case _:
            return {}


def make(
    kind: str,
    request: pytest.FixtureRequest,
    *,
    prefix: str = "",
    alias: str = "default",
    options: Mapping[str, Any] | None = None,
    timeout: float = PATIENCE / 2,
    **params: Any,
) -> Backend:
    """A backend of its own unless it shares the `prefix`; the caller closes it. `options` go beyond the server's."""
    name = SHORT_NAMES.get(kind, kind)
    given = Params(
        alias,
        prefix or f"test-{secrets.token_hex(8)}",
        options={**options_of(kind, request), **(options or {})},
        timeout=timeout,
        **params,
    )
    return backends.make_backend(conf.Configuration(conf.SHORT_NAMES[name], given))


@contextmanager
def installed(backend: Backend, alias: str = "default") -> Iterator[Backend]:
    """The backend in the place of an alias, closed at the end."""
    before = backends.install(alias, backend)
    try:
        yield backend
    finally:
        backends.install(alias, before)
        backend.close()
