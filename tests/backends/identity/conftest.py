"""A site on a Redis server that forgets what it has not saved."""

import pytest

from tests.support.servers import RedisServer

from .site import GuardedSite


@pytest.fixture
def server():
    with RedisServer(appendonly=False) as server:
        yield server


@pytest.fixture
def site(tmp_path, server):
    with GuardedSite(tmp_path) as site:
        site.use("redis", {"URL": server.url})
        yield site
