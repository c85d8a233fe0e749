"""The rooms and who is in them."""

from typing import Any

import pytest
from django.test import Client

from dref_django import Presence
from dref_django.admin.inspector import presence
from tests.admin.conftest import ROOT

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("any_backend")]


def shown(page: Any) -> list[tuple[str, int]]:
    return [(row["room"], row["count"]) for row in page.context["rows"]]


def test_rooms_and_members(superuser: Client) -> None:
    room = Presence("room-1")
    room.join("alice", {"name": "Alice <b>"})
    room.join("bob")
    Presence("hall").join("bob")
    page = superuser.get(f"{ROOT}presence/")
    assert shown(page) == [("hall", 1), ("room-1", 2)]
    assert ">Alice &lt;b&gt; (alice)<" in page.text
    assert ">bob<" in page.text
    assert b"<b>" not in page.content
    assert shown(superuser.get(f"{ROOT}presence/", {"q": "room"})) == [("room-1", 2)]
    room.leave("alice")
    room.leave("bob")
    assert shown(superuser.get(f"{ROOT}presence/")) == [("hall", 1)]


def test_page_by_page(superuser: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(presence, "PAGE", 2)
    for room in "abc":
        Presence(room).join("alice")
    page = superuser.get(f"{ROOT}presence/")
    assert shown(page) == [("a", 1), ("b", 1)]
    assert shown(superuser.get(page.context["following"])) == [("c", 1)]


def test_search_finds_any_part_in_any_case_and_goes_on_after_stopping_early(superuser, monkeypatch):
    monkeypatch.setattr("dref_django.admin.search.SCAN_SIZE", 2)
    monkeypatch.setattr("dref_django.admin.search.SCAN_TIME", 0)
    for room in ("a", "b", "shop.Great-Hall"):
        Presence(room).join("alice")
    page = superuser.get(f"{ROOT}presence/", {"q": "hall"})
    assert (shown(page), "stopped early" in page.text) == ([], True)
    found = []
    while page.context["following"]:
        page = superuser.get(page.context["following"])
        found += shown(page)
    assert found == [("shop.Great-Hall", 1)]


def test_empty_search_does_not_say_that_all_rooms_are_empty(superuser):
    Presence("hall").join("alice")
    assert "Nothing matches “x”." in superuser.get(f"{ROOT}presence/", {"q": "x"}).text


def test_nobody_anywhere(superuser: Client) -> None:
    assert b"No room has any members" in superuser.get(f"{ROOT}presence/").content
