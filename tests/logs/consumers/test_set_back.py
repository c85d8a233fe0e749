"""Running consumers on a Redis that restarts from an older snapshot."""

import pytest
import redis

from dref_django.logs.consumers import operations
from dref_django.logs.consumers.declared import election_of
from dref_django.logs.consumers.testing import consume
from tests.logs.conftest import filled
from tests.logs.consumers.conftest import billing, host, state, until
from tests.support.kinds import installed, make
from tests.support.servers import RedisServer

pytestmark = pytest.mark.trial


@pytest.fixture
def server(request):
    with RedisServer(appendonly=False) as server, installed(make("redis", request, options={"URL": server.url})):
        yield server


def save(server):
    with redis.Redis.from_url(server.url) as client:
        client.save()


def test_the_host_that_consumes_stops(server, orders):
    bill = billing(filled(orders, [1, 2]))
    with host():
        until(lambda: state(orders).lag == 0)
        save(server)
        filled(orders, [3, 4])
        until(lambda: state(orders).lag == 0)
        server.kill()
        server.start()
        until(lambda: "reverted to older data" in state(orders).stopped)
        orders.append(5)
        assert operations.accept_gap(orders, "billing")
        until(lambda: bill.handled == [1, 2, 3, 4, 5])


def test_a_host_that_stands_by_notices_it_too(server, orders):
    bill = billing(filled(orders, [1, 2]))
    election = election_of(orders, "billing")
    election.campaign(0)
    consume(bill)
    save(server)
    consume(filled(orders, [3, 4]))
    with host() as standing_by:
        until(lambda: standing_by.workers[0]._runner.checkpoint is not None)
        server.kill()
        server.start()
        until(lambda: "reverted to older data" in state(orders).stopped)
    election.resign()
