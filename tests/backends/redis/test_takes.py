"""The keys of Take cost no more than they must, and a full server refuses cleanly."""

import pytest

from dref_django.backends.redis.keys import Keys
from dref_django.core.commands import Append, Delete, Read, Scan, Status, Take, Window, Write
from dref_django.exceptions import OutcomeUnknown, Unavailable
from dref_django.testing import ManualClock
from tests.backends.redis.conftest import command
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.proxy import TcpProxy
from tests.support.servers import RedisServer

NAME = "dref.limit:login:1\x1f"
DAY = 86_400_000_000
OP = b"12345678"


def take(backend, period=DAY, limit=2):
    return backend.execute([Take(NAME, 1, (Window(period, limit),))])[0]


@pytest.fixture(scope="module")
def own_server():
    with RedisServer(appendonly=False) as server:
        yield server


def test_key_is_in_no_index_and_goes_with_its_deadline(backend, redis_server):
    key = backend.keys.entry(NAME)
    take(backend)
    assert command(redis_server, "ZCARD", backend.keys.names) == 0
    assert command(redis_server, "PTTL", key) <= DAY // 1000 * 17 // 16 + 2
    backend.execute([Delete(NAME, op=OP)])
    assert take(backend, period=1000).status is Status.APPLIED
    wait_until(lambda: not command(redis_server, "EXISTS", key), "the key to expire", PATIENCE)


def test_key_lasts_as_long_as_its_last_count(backend, redis_server):
    take(backend, period=DAY // 24)
    take(backend)
    assert command(redis_server, "PTTL", backend.keys.entry(NAME)) > DAY // 2000


def test_key_outlasts_a_clock_that_stands_still(backend, redis_server):
    backend.clock = clock = ManualClock()
    assert [take(backend, period=1000).data for _ in range(2)] == [1, 0]
    assert command(redis_server, "PTTL", backend.keys.entry(NAME)) > 1000 * PATIENCE
    assert take(backend, period=1000).status is Status.OVERFLOW
    clock.advance(0.002)
    assert take(backend, period=1000).status is Status.APPLIED


def test_key_is_read_and_deleted_like_others(backend):
    take(backend)
    assert backend.execute([Read(NAME)])[0].data.startswith(b"[86400000,")
    assert backend.execute([Delete(NAME, op=OP)])[0].existed
    assert take(backend).data == 1
    assert backend.execute([Scan()])[0].page == ()


def test_take_whose_reply_is_lost_is_not_sent_again(make_backend, own_server):
    with TcpProxy("127.0.0.1", own_server.port) as proxy:
        backend = make_backend(URL=proxy.through(own_server.url))
        assert take(backend, limit=9).data == 8
        proxy.drop_replies(matching=b"dref.limit")
        with pytest.raises(OutcomeUnknown):
            take(backend, limit=9)
        assert take(backend, limit=9).data == 6


def test_full_server_counts_nothing_and_still_refuses(make_backend, own_server):
    backend = make_backend(URL=own_server.url)
    take(backend)
    command(own_server, "CONFIG", "SET", "maxmemory", "1")
    try:
        with pytest.raises(Unavailable, match="does not accept writes"):
            take(backend)
        assert take(backend, limit=1).status is Status.OVERFLOW
    finally:
        command(own_server, "CONFIG", "SET", "maxmemory", "0")
    assert take(backend).data == 0


def test_documented_permissions_suffice(make_backend, own_server):
    command(own_server, "ACL", "SETUSER", "site", "on", ">secret", *Keys("site", 0).acl.split())
    backend = make_backend(key_prefix="site", URL=own_server.url.replace("//", "//site:secret@"))
    assert take(backend).data == 1
    backend.execute([Write("page", bytes(8))])
    assert backend.execute([Append("page", b"x", 100, OP)])[0].data == 1
