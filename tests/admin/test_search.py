"""Every list has the same search: any part of a name or label, in any letter case."""

from html import unescape

import pytest
import redis

from dref_django import Counter, DRef, Election, Flag, Limit, Log, Presence, Series, lock, schedule
from dref_django.admin import search
from dref_django.admin.refs import ref_list
from dref_django.refs import catalog
from tests.admin.conftest import ROOT
from tests.admin.page_text import said, words
from tests.management.conftest import dref
from tests.support.kinds import installed, make
from tests.support.own_logs import empty_store, own_logs  # noqa: F401

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("empty_store")]
NAME = "shop.old-checkout"


def names(page):
    return [row["ref"].label for row in page.context["rows"]]


def store(*stored):
    for name in stored:
        catalog.put(name, 1, expect=None)


def check_search(client, page):
    assert NAME in words(client.get(ROOT + page, {"q": " OLD-check "}))
    missed = words(client.get(ROOT + page, {"q": "new-check"}))
    assert (NAME in missed, "Nothing matches “new-check”." in missed) == (False, True)


@pytest.mark.usefixtures("own_schedules")
@pytest.mark.parametrize(
    ("page", "declare"),
    [
        ("", lambda: store(NAME)),
        ("flags/", lambda: Flag(NAME)),
        ("settings/", lambda: type("Stall", (), {"fee": DRef("stall.fee", 1, label=NAME)})),
        ("logs/", lambda: Log(NAME)),
        ("series/", lambda: Series(NAME)),
        ("limits/", lambda: Limit(NAME, "1/s")),
        ("schedules/", lambda: schedule(every=60, name=NAME)(lambda: None)),
    ],
)
def test_list_of_declared_things(superuser, page, declare):
    _kept = declare()
    check_search(superuser, page)


@pytest.mark.parametrize(
    ("page", "hold"),
    [
        ("locks/", lambda: lock(NAME)),
        ("elections/", lambda: Election(NAME).lead()),
    ],
)
def test_list_of_held_things(superuser, page, hold):
    with hold():
        check_search(superuser, page)


def test_list_of_rooms(superuser):
    room = Presence(NAME)
    room.join("ada")
    check_search(superuser, "presence/")
    room.leave("ada")


def test_refs_are_found_by_group_and_label_and_among_the_undeclared(superuser):
    fee = DRef("fee", 1, label="Postage abroad")
    Counter("old.grp", group="g1").set(1)
    assert names(superuser.get(ROOT, {"q": "ABROAD"})) == [fee.name]
    assert names(superuser.get(ROOT, {"q": "g1/old"})) == ["g1/old.grp"]
    assert names(superuser.get(ROOT, {"q": "grp", "undeclared": 1})) == ["g1/old.grp"]
    assert "Nothing matches" in words(superuser.get(ROOT, {"q": "abroad", "undeclared": 1}))


def test_search_that_stops_early_says_so_and_can_be_continued(superuser, monkeypatch):
    store(*(f"zz.{number:02}.{'hit' if number % 9 == 8 else 'miss'}" for number in range(30)))
    monkeypatch.setattr(search, "SCAN_TIME", 0)
    monkeypatch.setattr(ref_list, "SCAN_SIZE", 7)
    page = superuser.get(ROOT, {"q": ".HIT", "prefix": "zz."})
    assert "The search has stopped early" in words(page)
    assert "Nothing matches" not in words(page)
    found = []
    while page.context["following"]:
        page = superuser.get(page.context["following"])
        found += names(page)
    assert found == ["zz.08.hit", "zz.17.hit", "zz.26.hit"]
    assert "stopped early" not in words(page)


def test_search_that_stops_early_offers_the_names_with_that_beginning(superuser, monkeypatch):
    store("a", "b", "zz.last")
    monkeypatch.setattr(search, "SCAN_TIME", 0)
    monkeypatch.setattr(ref_list, "SCAN_SIZE", 1)
    page = superuser.get(ROOT, {"q": "zz.l"})
    assert names(superuser.get(page.context["by_prefix"])) == ["zz.last"]


@pytest.mark.parametrize(("page", "kind"), [("logs/", Log), ("series/", Series)])
def test_search_of_logs_and_series_is_bounded_and_finds_each_once(superuser, monkeypatch, page, kind):
    everything = [kind(name) for name in ("zz", "zz.a", "zz.a.b", "zz.b", "zz.c", "zzz")]
    for each in everything[::2]:
        if kind is Log:
            each.append(1)
        else:
            each.add(1)
            each.flush()
    monkeypatch.setattr(search, "SCAN_TIME", 0)
    monkeypatch.setattr(search, "SCAN_SIZE", 1)
    pages = [superuser.get(ROOT + page, {"q": "ZZ"})]
    while pages[-1].context["following"]:
        pages.append(superuser.get(pages[-1].context["following"]))
    assert pages[0].context["stopped_early"]
    assert [row["name"] for each in pages for row in each.context["rows"]] == [each.name for each in everything]


def test_deletion_leads_back_to_the_search(superuser):
    store("gone.a", "gone.b", "other")
    listed = superuser.get(ROOT, {"q": "gone", "undeclared": 1})
    page = superuser.get(listed.context["rows"][0]["url"])
    answer = superuser.post(page.context["removal"], {"version": page.context["version"]}, follow=True)
    assert (names(answer), answer.context["only_undeclared"]) == (["gone.b"], True)
    assert said(answer) == ["“gone.a” was deleted."]


def test_words_are_found_in_any_order(superuser):
    store("shop.article.7.views", "shop.article.7.likes")
    assert names(superuser.get(ROOT, {"q": "views  Article"})) == ["shop.article.7.views"]


def test_search_box_keeps_the_chosen_prefix(superuser):
    assert '<input type="hidden" name="prefix" value="shop.">' in superuser.get(ROOT, {"prefix": "shop."}).text


@pytest.mark.parametrize(
    "page", ["?prefix=%00", "locks/?after=%00", f"locks/break/?kind=lock&name=a&token={'9' * 5000}"], ids=len
)
def test_odd_address_is_not_found(superuser, page):
    assert superuser.get(ROOT + page).status_code == 404


def test_damaged_key_is_listed_and_fails_only_a_backup(superuser, request, redis_server, tmp_path):
    with installed(make("redis", request)) as backend, redis.Redis.from_url(redis_server.url) as client:
        store(*(f"stock.{number}" for number in range(9)))
        banner = DRef("stock.banner", "")
        banner.set("large " * 5000)
        client.set(backend.keys.entry("stock.5"), 0)
        assert names(superuser.get(ROOT, {"q": "stock.banner"})) == [banner.name]
        for query in ({"q": "stock"}, {"prefix": "stock."}, {"undeclared": 1}):
            assert "overwritten the key of 'stock.5'" in unescape(superuser.get(ROOT, query).text)
        listed = dref("list", "stock.", "--values").out
        assert (listed.count("\nstock."), "<damaged: " in listed, "large large" in listed) == (10, True, True)
        backup = dref("backup", str(tmp_path / "backup"))
        assert (backup.code != 0, "'stock.5'" in backup.err) == (True, True)
