"""A running flusher goes on after a restore, and after Redis has returned to an older snapshot."""

import pytest
import redis

from dref_django.fields.mirror.flusher import Flusher, reported_trouble
from tests.fields.mirror.databases import ON_SERVER
from tests.fields.mirror.flushers import backend, flushing, in_thread, pytestmark, rows, soon  # noqa: F401
from tests.fields.shop.models import Article
from tests.management.conftest import dref
from tests.support.kinds import installed, make
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import RedisServer


@pytest.mark.parametrize("backend", ["redis", "postgres", "raft"], indirect=True)
def test_columns_follow_a_restore_and_later_changes(backend, rows, tmp_path):  # noqa: F811
    file = str(tmp_path / "refs.dref")
    with flushing():
        assert dref("backup", file).code == 0
        rows[0].score.increment(5)
        Article.objects.using(ON_SERVER).create().score.set(40)
        soon(15, 20, 30, 40)
        assert dref("restore", file, "--replace").code == 0
        soon(10, 20, 30, 1)
        rows[0].score.increment()
        soon(11, 20, 30, 1)
        assert reported_trouble(backend) == ()


@pytest.mark.trial
def test_columns_follow_again_although_the_snapshot_has_an_earlier_flushers_lock(request):
    with RedisServer(appendonly=False) as server, installed(make("redis", request, options={"URL": server.url})):
        row = Article.objects.using(ON_SERVER).create()
        earlier = Flusher("default", lag=0.1, databases=[ON_SERVER], ttl=3)
        later = Flusher("default", lag=0.1, databases=[ON_SERVER], ttl=3)
        with in_thread(earlier.run), in_thread(later.run):
            try:
                wait_until(lambda: earlier.leads or later.leads, "a flusher to lead", PATIENCE)
                with redis.Redis.from_url(server.url) as client:
                    client.save()
                leader = earlier if earlier.leads else later
                leader.stop()
                wait_until(lambda: not leader.leads, "the flusher to stop", PATIENCE)
                row.score.set(10)
                soon(10)
                server.kill()
                server.start()
                row.score.set(11)
                soon(11)
            finally:
                earlier.stop()
                later.stop()
