"""Runs flushers on rows with mirrored columns, and reads those columns."""

import threading
from contextlib import contextmanager

import pytest
import redis
from django.db import connections

from dref_django.fields.mirror.flusher import Flusher
from tests.fields.mirror.databases import ON_SERVER
from tests.fields.shop.models import Article
from tests.management.conftest import dref
from tests.support.kinds import installed, make
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

pytestmark = pytest.mark.django_db(
    databases=["default", "pg"], transaction=True, available_apps=["dref_django", "tests.fields.shop"]
)


@pytest.fixture
def backend(request):
    kind = getattr(request, "param", "redis")
    with installed(make(kind, request, heartbeat=FOR_EVER) if isinstance(kind, str) else kind()) as made:
        yield made


@pytest.fixture
def rows(backend):
    """Their columns still have the default."""
    rows = [Article.objects.using(ON_SERVER).create() for _ in range(3)]
    for row, score in zip(rows, (10, 20, 30), strict=True):
        row.score.set(score)
    return rows


def columns():
    return list(Article.objects.using(ON_SERVER).order_by("pk").values_list("score", flat=True))


def soon(*scores):
    wait_until(lambda: columns() == list(scores), f"the columns to be {scores}", PATIENCE)


def once(*arguments):
    return dref("mirror", "--once", f"--database={ON_SERVER}", *arguments)


@contextmanager
def in_thread(work):
    def run():
        try:
            work()
        finally:
            connections.close_all()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        thread.join(PATIENCE)


@contextmanager
def flushing():
    flusher = Flusher("default", lag=0.1, databases=[ON_SERVER], ttl=FOR_EVER)
    with in_thread(flusher.run):
        try:
            wait_until(lambda: flusher.leads, "the flusher to lead", PATIENCE)
            yield flusher
        finally:
            flusher.stop()


def put_column(row, value, version):
    Article.objects.using(ON_SERVER).filter(pk=row.pk).update(score_mirror=value, score_version=version)


def forget(request, backend, name):
    """As Redis does by eviction, or an hour after a ref has ended."""
    with redis.Redis.from_url(request.getfixturevalue("redis_server").url) as server:
        (key,) = server.keys(f"*{backend.params.key_prefix}*{name}*")
        server.delete(key)
