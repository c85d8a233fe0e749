"""Locks and elections, and breaking them."""

import os
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from django.contrib.admin.models import LogEntry
from django.test import Client
from django.utils.html import escape

from dref_django import Election, LockLost, ReadWriteLock, Semaphore, lock
from dref_django.core.commands import Acquire
from dref_django.locks.inspection import lock_info
from tests.admin.conftest import ROOT, ClientOf, break_url
from tests.admin.page_text import text_of
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("any_backend")]


def test_locks_show_their_holder(superuser: Client) -> None:
    with lock("billing") as held:
        page = text_of(superuser.get(f"{ROOT}locks/"))
    assert f"{socket.gethostname()} pid {os.getpid()}" in page
    assert str(held.token) in page
    assert "billing" not in text_of(superuser.get(f"{ROOT}locks/"))


def take_and_release(count):
    for number in range(count):
        with lock(f"order:{number:03}"):
            pass


def test_held_lock_is_on_the_first_page_behind_many_released_ones(superuser, monkeypatch):
    monkeypatch.setattr("dref_django.admin.inspector.locks.SCAN_SIZE", 40)
    monkeypatch.setattr("dref_django.admin.search.SCAN_TIME", FOR_EVER)
    take_and_release(110)
    with lock("report"):
        assert "report" in text_of(superuser.get(f"{ROOT}locks/"))


def test_paging_shows_each_held_lock_once(superuser, monkeypatch):
    monkeypatch.setattr("dref_django.admin.inspector.locks.PAGE", 2)
    monkeypatch.setattr("dref_django.admin.inspector.locks.SCAN_SIZE", 4)
    monkeypatch.setattr("dref_django.admin.search.SCAN_TIME", 0)
    take_and_release(14)
    names = [f"order:{number:03}" for number in (5, 6, 7, 12, 13)]
    shown = []
    with ExitStack() as held:
        for name in names:
            held.enter_context(lock(name))
        address = f"{ROOT}locks/"
        while address:
            page = superuser.get(address)
            assert "No locks" not in page.text
            shown += [row["label"] for row in page.context["rows"]]
            address = page.context["following"]
    assert shown == names


@pytest.mark.parametrize(
    ("held", "query", "text"),
    [
        ("report", {"q": "order"}, "Nothing matches “order”."),
        ("report", {"after": "lock:z"}, "There are no more."),
        ("report", {"kind": "semaphore"}, "No locks of this kind are held or awaited."),
        ("dref.own", {}, "Only internal locks are held or awaited."),
    ],
)
def test_empty_page_does_not_deny_a_held_lock(superuser, held, query, text):
    with lock(held):
        assert text in superuser.get(f"{ROOT}locks/", query).text


def test_search_does_not_deny_a_leader(superuser):
    with Election("boss").lead():
        assert "No election has" not in superuser.get(f"{ROOT}elections/", {"q": "x"}).text


def test_elections_show_their_leader(superuser: Client) -> None:
    with Election("boss", identity="me", metadata={"zone": "b"}).lead():
        page = text_of(superuser.get(f"{ROOT}elections/"))
    assert "me" in page
    assert "zone" in page
    assert "No election has a leader" in text_of(superuser.get(f"{ROOT}elections/"))


def test_break_asks_first_then_wakes_the_next_and_names_the_actor(client_of: ClientOf) -> None:
    client = client_of("breaker")
    held = lock("billing", ttl=FOR_EVER).acquire()
    address = break_url("billing", held.token)
    assert "Take lock billing from its holder?" in text_of(client.get(address))
    held.check()

    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(lock("billing", timeout=PATIENCE).acquire)
        wait_until(lambda: (info := lock_info("billing")) is not None and info.waiters == 1, "a waiter", PATIENCE)
        answer = client.post(address, follow=True)
        assert "billing was taken from" in text_of(answer)
        after = waiting.result(PATIENCE)
    assert after.token > held.token
    with pytest.raises(LockLost):
        lock("billing").release(held)
    lock("billing").release(after)
    entry = LogEntry.objects.get()
    assert (entry.user.username, entry.object_repr) == ("breaker", "lock billing")
    assert str(os.getpid()) in entry.change_message


def test_leader_is_deposed(superuser: Client) -> None:
    term = Election("boss").campaign()
    answer = superuser.post(break_url("boss", term.token, "election"))
    assert answer.status_code == 302
    assert Election("boss").leader() is None


def test_break_hits_only_the_holder_that_was_seen(superuser: Client) -> None:
    with lock("billing") as held:
        answer = superuser.post(break_url("billing", held.token - 1), follow=True)
        assert "nothing was done" in text_of(answer)
        held.check()
    assert not LogEntry.objects.exists()


@pytest.mark.parametrize("query", ["", "?kind=lock&name=a", "?kind=what&name=a&token=1", "?kind=lock&name=&token=1"])
def test_break_of_nothing_is_404(superuser: Client, query: str) -> None:
    assert superuser.post(f"{ROOT}locks/break/{query}").status_code == 404


def test_pages_name_the_code(superuser: Client) -> None:
    with lock("billing", ttl=FOR_EVER) as held:
        listing = text_of(superuser.get(f"{ROOT}locks/"))
        question = text_of(superuser.get(break_url("billing", held.token)))
    for page in (listing, question):
        assert "test_pages_name_the_code" in page
        assert f"{__file__}:" in page
    assert "renewing" in listing
    assert "expires" not in listing


def test_internal_locks_are_behind_a_link(superuser: Client) -> None:
    with lock("dref.fields.mirror"):
        page = superuser.get(f"{ROOT}locks/")
        assert "dref.fields.mirror" not in text_of(page)
        assert "dref.fields.mirror" in text_of(superuser.get(page.context["internal"]))


def messages_of(page):
    return [str(message) for message in page.context["messages"]]


def lines_of(client, kind):
    (row,) = client.get(f"{ROOT}locks/", {"kind": kind}).context["rows"]
    return row["lines"]


def render_invoice(guard):
    with guard:
        pass


def test_search_finds_any_part_in_any_case(superuser):
    with lock("shop.Old-Checkout", "billing"), Election("The-Boss").lead():
        for page, query, name in [("locks", "old-check", "shop.Old-Checkout"), ("elections", "BOSS", "The-Boss")]:
            assert [row["label"] for row in superuser.get(f"{ROOT}{page}/", {"q": query}).context["rows"]] == [name]


def test_waiter_is_shown_with_its_code_and_that_of_another_release_as_unknown(superuser, any_backend):
    with ThreadPoolExecutor(1) as pool, lock("billing"):
        pool.submit(render_invoice, lock("billing", timeout=PATIENCE))
        wait_until(lambda: lock_info("billing").waiters, "a waiter", PATIENCE)
        any_backend.execute([Acquire("lock:billing", "old/1", 10**9, 10**9)])
        _, new, old = text_of(superuser.get(f"{ROOT}locks/")).split('<tr class="dref-lease')[1:]
    assert all(part in new for part in ("render_invoice", f"{__file__}:", f"pid {os.getpid()}", "since", "waiting"))
    assert ("unknown" in old, "waiting" in old, "Break" in new + old) == (True, True, False)


@pytest.mark.parametrize("kind", ["semaphore", "rwlock"])
def test_break_takes_a_shared_lock_from_the_chosen_holder(superuser, kind):
    holding = waiting = Semaphore("pdf", permits=2, timeout=PATIENCE)
    if kind == "rwlock":
        holding, waiting = ReadWriteLock("pdf").read(), ReadWriteLock("pdf").write(timeout=PATIENCE)
    kept, broken = holding.acquire(), holding.acquire()
    with ThreadPoolExecutor(1) as pool:
        waiter = pool.submit(render_invoice, waiting)
        wait_until(lambda: [each.token for each in lock_info("pdf", kind=kind).waiting] == [None], "it", PATIENCE)
        lines = lines_of(superuser, kind)
        assert [(line["is_waiter"], "break" in line) for line in lines] == [(False, True), (False, True), (True, False)]
        assert "The other holders keep the lock." in superuser.get(lines[1]["break"]).text
        superuser.post(lines[1]["break"])
        after_double_click = superuser.post(lines[1]["break"], follow=True)
        holding.release(kept)
        waiter.result(PATIENCE)
    assert messages_of(after_double_click) == [f"{kind} pdf was taken from {socket.gethostname()} pid {os.getpid()}."]
    assert LogEntry.objects.get().object_repr == f"{kind} pdf"
    with pytest.raises(LockLost):
        holding.release(broken)


def test_dead_waiter_that_blocks_a_semaphore_is_removed(superuser, any_backend):
    any_backend.execute([Acquire("semaphore:pdf", "dead/1", 10**9)])
    _, waiter = lines_of(superuser, "semaphore")
    assert "Remove a waiter from semaphore pdf?" in superuser.get(waiter["break"]).text
    answer = superuser.post(waiter["break"], follow=True)
    assert messages_of(answer) == ["The queue of semaphore pdf is no longer blocked by an unknown process."]
    render_invoice(Semaphore("pdf", permits=1, timeout=PATIENCE))


def test_break_returns_to_the_search(superuser):
    held = lock("billing").acquire()  # noqa: F841 (else it is released)
    (row,) = superuser.get(f"{ROOT}locks/", {"q": "ill"}).context["rows"]
    assert superuser.post(row["lines"][0]["break"]).url == f"{ROOT}locks/?q=ill"


def test_empty_list_leads_to_the_kinds_that_have_a_match(superuser):
    with Semaphore("pdf", permits=2):
        for query in ("", "PD"):
            page = superuser.get(f"{ROOT}locks/", {"q": query})
            ((title, address),) = page.context["elsewhere"]
            assert f'Found under <a class="dref-in-text" href="{escape(address)}">{title}</a>' in page.text
            assert [row["label"] for row in superuser.get(address).context["rows"]] == ["pdf"]
        assert "Found under" not in superuser.get(f"{ROOT}locks/", {"q": "mail"}).text
