"""locks, break and leader."""

import os
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from dref_django import Election, LockLost, Semaphore, lock
from tests.management.conftest import dref
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

pytestmark = pytest.mark.usefixtures("any_backend")


def test_locks_tells_who_holds_what() -> None:
    with lock("billing") as held:
        (record,) = dref("locks", "bill", "--json").records
        table = dref("locks").out
    assert (record["name"], record["host"], record["pid"]) == ("billing", socket.gethostname(), os.getpid())
    assert record["token"] == held.token
    assert f"pid {os.getpid()}" in table
    assert dref("locks").out == ""


def test_locks_of_every_kind_on_request() -> None:
    with lock("billing"), Election("boss").lead():
        assert {record["kind"] for record in dref("locks", "--all", "--json").records} == {"lock", "election"}
        assert [record["name"] for record in dref("locks", "bo", "--all", "--json").records] == ["boss"]


def test_break_takes_the_lock_from_its_holder() -> None:
    held = lock("billing").acquire()
    assert dref("break", "billing", "--token", str(held.token - 1)).code == 1
    assert dref("break", "billing").code == 0
    with lock("billing", timeout=5) as after:
        assert after.token > held.token
    with pytest.raises(LockLost):
        lock("billing").release(held)


def test_break_of_a_free_lock_is_code_1() -> None:
    outcome = dref("break", "billing", "--json")
    assert outcome.code == 1
    assert outcome.records == [{"kind": "lock", "name": "billing", "broken": False}]


def test_leader() -> None:
    assert dref("leader", "boss").code == 1
    with Election("boss", identity="me").lead():
        assert dref("leader", "boss").out.startswith("me (host ")
        (record,) = dref("leader", "boss", "--json").records
    assert record["leader"]["identity"] == "me"


def test_locks_names_the_code() -> None:
    with lock("billing", ttl=FOR_EVER):
        (record,) = dref("locks", "--json").records
        table = dref("locks").out
    assert (record["function"], record["file"], record["renewing"]) == ("test_locks_names_the_code", __file__, True)
    assert f"test_locks_names_the_code  dref/test_locks.py:{record['line']}" in table
    assert "renewing" in table


def test_internal_locks_are_listed_only_on_request() -> None:
    with lock("dref.fields.mirror"):
        assert dref("locks").out == ""
        assert "dref.fields.mirror" in dref("locks", "dref.").out
        assert "dref.fields.mirror" in dref("locks", "--all").out
        assert "dref.fields.mirror" in dref("locks", "--json").out


def test_semaphore_is_listed_once_with_its_holders_and_waiter_and_one_permit_is_broken() -> None:
    pdf = Semaphore("pdf", permits=2, timeout=PATIENCE)

    def render() -> None:
        with pdf:
            pass

    kept, broken = pdf.acquire(), pdf.acquire()
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(render)
        wait_until(lambda: "(waiting)" in dref("locks", "--kind", "semaphore").out, "the waiter", PATIENCE)
        table = dref("locks", "--kind", "semaphore").out
        (record,) = dref("locks", "--kind", "semaphore", "--json").records
        unclear = dref("break", "pdf", "--kind", "semaphore")
        assert dref("break", "pdf", "--kind", "semaphore", "--token", str(broken.token)).code == 0
        waiting.result(PATIENCE)
    pdf.release(kept)
    assert (table.count("pdf"), table.count(f"pid {os.getpid()}")) == (1, 3)
    assert [holder["token"] for holder in record["holders"]] == [kept.token, broken.token]
    assert [waiter["function"].rpartition(".")[2] for waiter in record["waiting"]] == ["render"]
    assert (unclear.code, "Choose one by its token" in unclear.err) == (2, True)
