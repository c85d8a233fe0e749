"""The reference's table of what the next call of `once` does, and the guide's way to keep a commit hook's task.

`test_once.py` has the rollbacks and the lost lock, and `test_short_outages.py` the backend that is down.
"""

from contextlib import suppress
from types import ModuleType
from urllib.parse import urlsplit

import pytest
from django.db import OperationalError, connections, transaction
from django.http import HttpResponse
from django.test import Client
from django.urls import path

import dref_django
from dref_django import Counter, DRef, WrongKind, once
from tests.app.models import Order
from tests.settings import postgres_alias
from tests.support.children import Child
from tests.support.patience import PATIENCE
from tests.support.proxy import TcpProxy

KILLED_AT_THE_MARKER = """
import os, signal
from dref_django import backends
from dref_django.core.commands import Write

backend = backends.get_backend()
send = backend.send

def die_at_the_marker(commands, now, timeout):
    if any(isinstance(command, Write) and "report" in command.name for command in commands):
        os.kill(os.getpid(), signal.SIGKILL)
    return send(commands, now, timeout)

backend.send = die_at_the_marker
once("report", ttl=1).run(say, "succeeded")
"""


def next_call():
    return once("report", timeout=PATIENCE, otherwise="raise").run(lambda: "runs again") or "skips"


def fail():
    raise OSError("the broker is down")


@pytest.mark.posix
def test_job_runs_again_if_its_process_ends_before_the_record(redis_backend, clock):
    with Child(clock.followed_by(KILLED_AT_THE_MARKER), redis_backend) as child:
        assert child.rest() == [["succeeded"]]
    clock.advance(2)
    assert next_call() == "runs again"


@pytest.fixture
def proxied_database(postgres_server, django_db_blocker):
    """Yields the proxy in front of the database "proxied"."""
    with TcpProxy("127.0.0.1", urlsplit(postgres_server.url).port) as proxy, django_db_blocker.unblock():
        settings = connections.settings["pg"] | postgres_alias(proxy.through(postgres_server.url))
        connections["proxied"] = type(connections["pg"])(settings, "proxied")
        connections.settings["proxied"] = settings
        try:
            yield proxy
        finally:
            connections["proxied"].close()
            del connections["proxied"], connections.settings["proxied"]


@pytest.mark.usefixtures("dref_isolated")
def test_job_runs_again_if_the_reply_to_the_commit_is_lost(proxied_database):
    def work():
        connections["proxied"].cursor().execute("SELECT 1")

    lost = proxied_database.drop_replies(matching=b"COMMIT\0")
    with pytest.raises(OperationalError), transaction.atomic("proxied"):
        once("report").run(work)
    assert lost.is_set()
    assert next_call() == "runs again"


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("dref_isolated")
class TestSkipped:
    def test_after_a_commit_hook_has_failed(self):
        with pytest.raises(OSError, match="broker"), transaction.atomic():
            once("report").run(transaction.on_commit, fail)
        assert next_call() == "skips"

    def test_after_a_change_on_commit_has_failed(self):
        DRef("sent", "").set("not a number")
        with pytest.raises(WrongKind), transaction.atomic():
            once("report").run(Counter("sent").on_commit().increment)
        assert next_call() == "skips"

    def test_after_a_transaction_of_refs_has_failed(self):
        with suppress(OSError), dref_django.transaction():
            once("report").run(int)
            fail()
        assert next_call() == "skips"

    def test_after_an_edit_has_failed(self):
        cart = DRef("cart", ["book"])
        with suppress(OSError), cart.edit() as draft:
            once("report").run(draft.value.append, "gift")
            fail()
        assert cart.get() == ["book"]
        assert next_call() == "skips"

    def test_after_a_rollback_with_autocommit_off(self):
        transaction.set_autocommit(False)
        try:
            once("report").run(Order.objects.create, name="a")
        finally:
            transaction.rollback()
            transaction.set_autocommit(True)
        assert not Order.objects.exists()
        assert next_call() == "skips"


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("dref_isolated")
@pytest.mark.parametrize(("is_marked", "attempts"), [(False, 1), (True, 2)])
def test_retried_webhook_queues_its_task_only_with_non_atomic_requests(settings, monkeypatch, is_marked, attempts):
    tried = []

    def queue_task():
        tried.append("ship")
        if len(tried) == 1:
            fail()

    @once("payment")
    def pay():
        with transaction.atomic():
            Order.objects.get_or_create(name="a")
            transaction.on_commit(queue_task)

    def webhook(request):
        pay()
        return HttpResponse()

    monkeypatch.setitem(connections.settings["default"], "ATOMIC_REQUESTS", True)
    urls = ModuleType("urls")
    urls.urlpatterns = [path("", transaction.non_atomic_requests(webhook) if is_marked else webhook)]
    settings.ROOT_URLCONF = urls
    client = Client(raise_request_exception=False)
    assert [client.post("/").status_code for _ in range(3)] == [500, 200, 200]
    assert len(tried) == attempts
    assert Order.objects.count() == 1


@pytest.mark.usefixtures("dref_isolated")
class TestInsideATransactionOfRefs:
    @pytest.mark.parametrize("points", [Counter("points"), Counter("points").on_commit()], ids=["now", "on_commit"])
    def test_change_of_a_ref_raises_and_is_made_once_in_the_other_order(self, points):
        with pytest.raises(dref_django.DRefError, match="Put @once above @transaction"), dref_django.transaction():
            once("report").run(points.increment)
        for _ in range(2):
            once("report").run(dref_django.transaction(points.increment))
        assert Counter("points").get() == 1
