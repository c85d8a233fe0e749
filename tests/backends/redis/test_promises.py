"""Promises of guarantees.md about Redis."""

from dref_django import Counter, DRef
from dref_django.backends import Params
from dref_django.backends.redis import RedisBackend
from tests.support.kinds import installed
from tests.support.patience import PATIENCE
from tests.support.servers import RedisServer


def test_acknowledged_write_survives_a_restart_with_aof_always():
    with RedisServer(appendonly=True, fsync="always") as server:
        params = Params(timeout=PATIENCE, options={"URL": server.url})
        with installed(RedisBackend(params)):
            Counter("visits").increment(2)
            DRef("banner", default="").set("Sale!")
            server.kill()
        server.start()
        with installed(RedisBackend(params)):
            assert (Counter("visits").get(), DRef("banner", default="").get()) == (2, "Sale!")
