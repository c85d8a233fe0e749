"""A lock excludes between Node and Django."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from django.core.management import call_command

from dref_django import LockTimeout, lock
from dref_django.backends import get_backend
from dref_django.core.commands import Acquire, ScanLeases
from dref_django.locks.leases import lease
from tests.other_languages import manual
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

BILL = "const bill = (token) => console.log(String(token));\n" + manual.TAKE_A_LOCK
ACQUIRE = f"return acquire('billing', 'node/1', {FOR_EVER})"
RELEASE = "await release('billing', 'node/1')"
LONG = int(FOR_EVER * 1e6)


def token_in_django(timeout=0):
    with lock("billing", timeout=timeout, ttl=FOR_EVER) as held:
        return held.token


def stored():
    (found,) = get_backend().execute([ScanLeases("lock:")])[0].page
    return found


def test_django_excludes_node(node):
    with lock("billing", ttl=FOR_EVER) as held:
        assert node(f"{RELEASE};\n{BILL}") == ""
    assert held.token < int(node(BILL)) < token_in_django()


def test_node_excludes_django_and_its_release_wakes_a_waiter(node, monkeypatch, capsys):
    monkeypatch.setattr(lease, "RECHECK", FOR_EVER)
    monkeypatch.setattr(lease, "QUEUE_TIME", LONG)
    token = int(node(ACQUIRE))
    with pytest.raises(LockTimeout):
        token_in_django()
    call_command("dref", "locks")
    assert "billing" in capsys.readouterr().out
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(token_in_django, 2 * PATIENCE)
        wait_until(lambda: stored().waiters, "Django to wait", PATIENCE)
        assert node(RELEASE) == ""
        assert waiter.result(PATIENCE) > token


def test_node_takes_an_expired_lock_and_extends_it(node):
    get_backend().execute([Acquire("lock:billing", "django/1", 1)])
    token = int(node(ACQUIRE))
    assert int(node(f"return acquire('billing', 'node/1', {2 * FOR_EVER})")) == token
    assert LONG < stored().left <= 2 * LONG


def test_node_does_not_overtake_a_waiter(node):
    holder = Acquire("lock:billing", "django/1", LONG)
    waiter = Acquire("lock:billing", "django/2", LONG, wait=LONG)
    expiry = Acquire("lock:billing", "django/1", 1)
    for command in (holder, waiter, expiry):
        get_backend().execute([command])
    assert node(ACQUIRE) == ""
