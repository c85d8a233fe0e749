"""A fixture for a crowd of processes on the test's backend."""

import pytest

from dref_django.backends import Backend
from dref_django.backends.postgres import PostgresBackend
from dref_django.backends.redis import RedisBackend
from tests.support.crowd import Crowd


@pytest.fixture
def crowd(served_backend: Backend, request: pytest.FixtureRequest) -> Crowd:
    """Processes on the same backend as the test."""
    params = served_backend.params
    setting = {"BACKEND": "raft", "KEY_PREFIX": params.key_prefix, "OPTIONS": dict(params.options)}
    match served_backend:
        case RedisBackend():
            return Crowd({**setting, "BACKEND": "redis"}, {})
        case PostgresBackend():
            setting = {**setting, "BACKEND": "postgres", "OPTIONS": {"DATABASE_ALIAS": "pg"}}
            return Crowd(setting, {"DREF_TEST_POSTGRES_URL": url(served_backend, request)})
        case _:
            return Crowd(setting, {})


def url(backend: Backend, request: pytest.FixtureRequest) -> str:
    if "postgres" not in type(backend).__module__:
        return str(request.getfixturevalue("redis_server").url)
    server = str(request.getfixturevalue("postgres_server").url)
    return server.rpartition("/")[0] + "/" + str(backend.params.options["DATABASE_ALIAS"])
