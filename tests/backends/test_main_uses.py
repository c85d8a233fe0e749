"""Each main use once on PostgreSQL and on three raft nodes, so that `make test` notices if one fails there.

`make matrix` runs every feature's tests on these backends. The crashes are in `tests/faults/locks`.
"""

from dataclasses import replace

import pytest

from dref_django import (
    Counter,
    DRef,
    Election,
    Flag,
    Limit,
    LockTimeout,
    Log,
    Semaphore,
    Series,
    lock,
    once,
    transaction,
    watch,
)
from tests.fields.shop.models import Article
from tests.live.client import Client
from tests.support.kinds import installed, make
from tests.support.own_logs import own_logs  # noqa: F401
from tests.support.patience import FOR_EVER, PATIENCE


@pytest.fixture(params=["postgres", "nodes"], autouse=True)
def _two_processes(request):
    """The alias "peer" reaches the same store through connections of its own."""
    with installed(make(request.param, request)) as backend:
        with installed(type(backend)(replace(backend.params, alias="peer")), "peer"):
            yield


def test_refs():
    Counter("visits").increment(2)
    Flag("open").set(True)
    DRef("names", default=list).update(lambda names: [*names, "ada"])
    assert Counter("visits", using="peer").increment() == 3
    assert Flag("open", using="peer").get() is True
    assert DRef("names", default=list, using="peer").get() == ["ada"]


def test_transaction():
    stock, sold = Counter("stock", default=10), Counter("sold")
    with transaction():
        stock.decrement()
        sold.increment()
    assert (Counter("stock", using="peer").get(), Counter("sold", using="peer").get()) == (9, 1)


def test_watching():
    with watch("banner") as changes:
        DRef("banner", default="", using="peer").set("Sale!")
        assert any(change.value == "Sale!" for change in changes)


def test_lock():
    with lock("billing", ttl=FOR_EVER) as first:
        with pytest.raises(LockTimeout):
            lock("billing", timeout=0, using="peer").acquire()
    with lock("billing", timeout=PATIENCE, using="peer") as second:
        assert second.token > first.token


def test_semaphore():
    with Semaphore("exports", 2), Semaphore("exports", 2, using="peer"):
        with pytest.raises(LockTimeout):
            Semaphore("exports", 2, timeout=0, using="peer").acquire()


def test_once():
    assert once("report")(lambda: "sent")() == "sent"
    assert once("report", using="peer")(lambda: "sent again")() is None


def test_election():
    with Election("indexer").lead(timeout=PATIENCE):
        assert Election("indexer", using="peer").leader() is not None
    assert Election("indexer", using="peer").leader() is None


def test_log():
    Log("orders").append("paid")
    assert [event.value for event in Log("orders", using="peer").read()] == ["paid"]


def test_limit():
    assert Limit("logins", "1/d", unavailable="raise").take("ada")
    assert not Limit("logins", "1/d", unavailable="raise", using="peer").take("ada")


def test_series():
    revenue = Series("revenue")
    revenue.add(20)
    revenue.flush()
    assert revenue.total("1h") == 20


@pytest.mark.django_db(transaction=True)
def test_field():
    article = Article.objects.create(title="a", views=5)
    views = Article.views.at(pk=article.pk)
    assert article.views.increment() == 6
    article.delete()
    assert views.get() == 0


async def test_live_page(settings, django_db_blocker):
    settings.DREF_POLICY = "tests.live.client.OnlyTest"
    with django_db_blocker.unblock():  # a consumer looks after the database connections of its thread
        async with Client() as client:
            await client.expect("hello")
            await client.watch("test.visits")
            await Counter("test.visits", using="peer").aincrement(7)
            await client.until("test.visits", 7)
