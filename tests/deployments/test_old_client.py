"""A project has pinned redis-py 5, and installed this package without its extra."""

import secrets

import pytest

from tests.older import python_path
from tests.support.patience import PATIENCE
from tests.support.processes import run_python
from tests.support.servers import RedisCluster

SETUP = """
import asyncio, django, redis
from django.conf import settings
from django.core import checks

settings.configure(INSTALLED_APPS=["dref_django"], DREF_BACKEND=%r)
django.setup()
from dref_django import Counter, DRefError, watch
"""
ONE_SERVER = f"""
with watch("n*", timeout={PATIENCE}) as changes:
    assert asyncio.run(Counter("n").aincrement()) == 1
    assert any(change.value == 1 for change in changes)
print(*(message for message in checks.run_checks() if not message.is_serious()))
"""
REDIRECTED = """
import types
from redis.crc import key_slot
from dref_django.backends import get_backend
from tests.backends.redis.moving import Migration

nodes = [types.SimpleNamespace(port=port, running=lambda: True) for port in %r]
Migration(types.SimpleNamespace(nodes=nodes), key_slot(get_backend().keys.entry("n"))).start()
try:
    Counter("n").increment()
except DRefError as error:
    print(error)
"""


@pytest.fixture(autouse=True)
def old_client(monkeypatch):
    monkeypatch.setenv("PYTHONPATH", python_path("redis"))


def run(program, server):
    backend = {"BACKEND": "redis", "KEY_PREFIX": secrets.token_hex(6), "TIMEOUT": PATIENCE / 2}
    return run_python(SETUP % (backend | {"OPTIONS": {"URL": server.url}}) + program, silent=False)


def test_async_calls_and_notifications_work_and_a_check_warns(redis_server):
    assert "(dref.W028) redis-py 5.2.1" in run(ONE_SERVER, redis_server)


def test_redirect_of_a_cluster_names_the_version():
    with RedisCluster(2) as cluster:
        assert "redis-py 5.2.1" in run(REDIRECTED % [node.port for node in cluster.nodes], cluster)
