"""A process that uses only logs reports a store that was emptied, and its followers get a gap."""

import pytest
import redis

from tests.backends.identity.site import GuardedSite
from tests.support.servers import RedisServer


@pytest.mark.trial
def test_an_emptied_store_is_reported_and_gives_a_gap(tmp_path):
    with (
        RedisServer(appendonly=False) as server,
        redis.Redis.from_url(server.url) as client,
        GuardedSite(tmp_path) as site,
    ):
        site.use("redis", {"URL": server.url})
        process = site.start()
        process("manage('migrate')", "from dref_django import Log", "orders = Log('orders')", "orders.append(1)")
        assert process("events = orders.follow(timeout=PATIENCE)", "[is_lost(), next(events).value]") == [False, 1]
        client.flushall()
        assert process("[is_lost(), next(events).gap]") == [True, True]
        assert process("orders.append(2)", "next(events).value") == 2
