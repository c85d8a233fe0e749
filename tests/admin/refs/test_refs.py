"""The list of refs and the page of one."""

import re
from datetime import UTC, datetime
from html import unescape
from typing import Any

import pytest
from django.contrib.admin.models import LogEntry
from django.test import Client
from django.utils import timezone

from dref_django import Counter, DRef, Election, Flag
from dref_django.backends import Backend
from dref_django.core.commands import Write
from dref_django.refs.history import journal
from tests.admin.conftest import ROOT, ClientOf, change_url
from tests.admin.page_text import text_of

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("any_backend")]


def anything(name: str, **options: Any) -> DRef[Any]:
    return DRef(name, None, **options)


def names(response: Any, *, unset: bool = False) -> list[str]:
    """The names in the list that have a value; with `unset` those of declared refs that have none."""
    rows = [row for row in text_of(response).split("<tr>") if ("never set" in row) is unset]
    return [unescape(name) for name in re.findall(r'<th scope="row"><a href="[^"]*">([^<]*)</a>', "".join(rows))]


def version_in(response: Any) -> str:
    found = re.search(r'name="version" value="(\d+)"', text_of(response))
    assert found is not None
    return found[1]


class TestList:
    def test_shows_names_values_and_what_is_known(self, superuser: Client) -> None:
        Counter("visits").set(1234)
        anything("mood").set({"happy": 1}, ttl=600)
        page = superuser.get(ROOT)
        assert page.status_code == 200
        assert names(page) == ["mood", "visits"]
        text = text_of(page)
        assert "1234" in text
        assert "{&quot;happy&quot;:1}" in text
        assert re.search(r">(5\d\d|600) s", text)
        assert f"{timezone.localtime():%Y-%m-}" in text

    def test_search_by_prefix(self, superuser: Client) -> None:
        for name in ("shop.a", "shop.b", "other"):
            Counter(name).set(1)
        assert names(superuser.get(ROOT, {"prefix": "shop."})) == ["shop.a", "shop.b"]
        assert "No name begins with this" in text_of(superuser.get(ROOT, {"prefix": "x"}))

    def test_empty_page_does_not_say_that_nothing_is_stored(self, superuser, monkeypatch):
        Counter("visits").set(1)
        assert "There are no more." in text_of(superuser.get(ROOT, {"after": "z"}))
        for number in range(3):
            Counter(f"a{number}", group="dref.own").set(1)
        monkeypatch.setattr("dref_django.admin.refs.ref_list.PAGE", 1)
        monkeypatch.setattr("dref_django.refs.catalog.SCANS_PER_PAGE", 1)
        monkeypatch.setattr("dref_django.admin.search.SCAN_TIME", 0)
        assert "None found so far." in text_of(superuser.get(ROOT, {"prefix": "dref.own"}))

    def test_tree_of_prefixes(self, superuser: Client) -> None:
        for name in ("a", "shop.site.visitors", "shop.site.buyers", "shop.cart", "users/1", "users/2", "shop.", "z"):
            Counter(f"tree.{name}").set(1)
        assert ("tree.", f"{ROOT}?prefix=tree.") in superuser.get(ROOT).context["branches"]
        assert superuser.get(ROOT, {"prefix": "tree."}).context["branches"] == [
            ("shop.", f"{ROOT}?prefix=tree.shop."),
            ("users/", f"{ROOT}?prefix=tree.users%2F"),
        ]
        assert [name for name, _ in superuser.get(ROOT, {"prefix": "tree.shop."}).context["branches"]] == ["site."]
        crumbs = superuser.get(ROOT, {"prefix": "tree.shop.site."}).context["crumbs"]
        assert [name for name, _ in crumbs] == ["all", "tree.", "shop.", "site."]

    def test_pages_show_every_name_once(self, superuser: Client, any_backend: Backend) -> None:
        expected = [f"n{number:03}" for number in range(120)]
        any_backend.execute([Write(name, 1) for name in expected])
        seen: list[str] = []
        address = ROOT
        while address:
            page = superuser.get(address)
            seen += names(page)
            address = page.context["following"]
        assert seen == expected

    def test_own_records_are_left_out(self, superuser: Client) -> None:
        with Election("boss").lead():
            page = superuser.get(ROOT)
        assert names(page) == []
        assert not [name for name, _ in page.context["branches"] if name.startswith("dref")]

    def test_strange_names_and_values_are_escaped_and_reachable(self, superuser: Client) -> None:
        strange = '<b>&"/?#_2F\N{SNOWMAN} %'
        anything(strange).set("<script>alert(1)</script>")
        anything("inner", group="<g>").set(1)
        page = superuser.get(ROOT)
        assert "<script>alert" not in text_of(page)
        assert names(page) == sorted([strange, "<g>/inner"])
        links = re.findall(r'<th scope="row"><a href="([^"]*)">([^<]*)</a>', text_of(page))
        addresses = {unescape(name): unescape(address) for address, name in links}
        for name in names(page):  # the other rows are refs of earlier tests, which the garbage collector may take
            assert superuser.get(addresses[name]).status_code == 200

    def test_large_values_are_not_read(self, superuser: Client) -> None:
        anything("big").set("x" * 5000)
        assert "<em>large</em>" in text_of(superuser.get(ROOT))


class TestOne:
    def test_pretty_value(self, superuser: Client) -> None:
        anything("mood").set({"happy": [1, 2]})
        assert '{\n  "happy": [\n    1,' in unescape(text_of(superuser.get(change_url("mood"))))

    def test_absent_leads_to_the_list(self, superuser: Client) -> None:
        assert "“nothing” does not exist." in text_of(superuser.get(change_url("nothing"), follow=True))
        assert superuser.get(change_url("x" * 300)).status_code == 404

    def test_change_is_kept_and_traced(self, client_of: ClientOf) -> None:
        mood = anything("mood")
        mood.set({"happy": 1}, ttl=600)
        client = client_of("changer")
        page = client.get(change_url("mood"))
        answer = client.post(change_url("mood"), {"version": version_in(page), "value": '{"happy": 2}'}, follow=True)
        assert answer.redirect_chain == [(change_url("mood"), 302)]
        assert "ood was changed" in text_of(answer)
        assert mood.get() == {"happy": 2}
        entry = LogEntry.objects.get()
        assert (entry.user.username, entry.object_repr) == ("changer", "mood")
        assert entry.change_message == f"Changed from version {version_in(page)}"
        assert entry.get_admin_url() == change_url("mood")
        assert "for ever" not in text_of(answer)

    def test_values_go_neither_into_the_log_nor_into_the_entry(
        self, superuser: Client, caplog: pytest.LogCaptureFixture
    ) -> None:
        key = anything("payment-key")
        key.set("sk_live_OLD")
        version = version_in(superuser.get(change_url("payment-key")))
        superuser.post(change_url("payment-key"), {"version": version, "value": '"sk_live_NEW"'})
        assert key.get() == "sk_live_NEW"
        assert "payment-key" in caplog.text
        assert "sk_live" not in caplog.text + LogEntry.objects.get().change_message

    def test_declared_flag_is_switched_for_the_first_time(self, superuser: Client) -> None:
        flag = Flag("shop.maintenance")
        assert names(superuser.get(ROOT, {"q": "shop."}), unset=True) == ["shop.maintenance"]
        page = superuser.get(change_url("shop.maintenance"))
        assert "never been set" in text_of(page)
        assert version_in(page) == "0"
        wrong = superuser.post(change_url("shop.maintenance"), {"version": 0, "value": '"true"'})
        assert "errornote" in text_of(wrong)
        assert flag.get() is False
        superuser.post(change_url("shop.maintenance"), {"version": 0, "value": "true"})
        assert flag.get() is True
        assert LogEntry.objects.get().change_message == "Set for the first time"

    def test_records_of_our_own_are_shown_and_not_changed(self, client_of: ClientOf) -> None:
        flag = Flag("pay-out", history=10)
        flag.set(True)
        client, address = client_of("changer"), change_url(journal("pay-out"))
        page = client.get(address)
        assert "<textarea" not in text_of(page)
        version = str(page.context["version"])
        answer = client.post(address, {"version": version, "value": '[[1, "alice", null, 1]]'})
        assert "errornote" in text_of(answer)
        assert [record.actor for record in flag.history()] == [""]
        assert not LogEntry.objects.exists()

    def test_change_of_what_changed_meanwhile_is_refused_with_both_values(self, superuser: Client) -> None:
        mood = anything("mood")
        mood.set("theirs-before")
        version = version_in(superuser.get(change_url("mood")))
        mood.set("theirs-now")
        answer = superuser.post(change_url("mood"), {"version": version, "value": '"mine"'})
        assert answer.status_code == 409
        assert "theirs-now" in text_of(answer)
        assert "&quot;mine&quot;" in text_of(answer)
        assert mood.get() == "theirs-now"
        assert not LogEntry.objects.exists()

        again = superuser.post(change_url("mood"), {"version": version_in(answer), "value": '"mine"'})
        assert again.status_code == 302
        assert mood.get() == "mine"

    def test_change_of_what_was_deleted_meanwhile_is_refused(self, superuser: Client) -> None:
        mood = anything("mood")
        mood.set("theirs")
        version = version_in(superuser.get(change_url("mood")))
        mood.delete()
        answer = superuser.post(change_url("mood"), {"version": version, "value": '"mine"'})
        assert answer.status_code == 409
        assert "The value has been deleted." in text_of(answer)
        assert version_in(answer) == "0"

    def test_value_that_does_not_fit_is_refused(self, superuser: Client) -> None:
        visits = Counter("typed.visits")
        visits.set(1)
        for wrong in ('"many"', "1.5", "{", "99999999999999999999"):
            version = version_in(superuser.get(change_url("typed.visits")))
            answer = superuser.post(change_url("typed.visits"), {"version": version, "value": wrong})
            assert (answer.status_code, "errornote" in text_of(answer)) == (200, True), wrong
        assert visits.get() == 1
        assert not LogEntry.objects.exists()

    def test_declared_type_survives_the_form(self, superuser: Client) -> None:
        due: DRef[datetime] = DRef("typed.due", type=datetime)
        due.set(datetime(2026, 1, 2, tzinfo=UTC))
        page = superuser.get(change_url("typed.due"))
        superuser.post(change_url("typed.due"), {"version": version_in(page), "value": '"2027-01-02T00:00:00+00:00"'})
        assert due.get() == datetime(2027, 1, 2, tzinfo=UTC)

    def test_what_json_cannot_hold_has_no_form(self, superuser: Client) -> None:
        anything("tags").set({"a", "b"})
        page = text_of(superuser.get(change_url("tags")))
        assert "<textarea" not in page
        assert "JSON cannot represent this value" in page


class TestHistory:
    def test_shows_who_changed_what_and_takes_it_back(self, superuser: Client) -> None:
        mood: DRef[Any] = DRef("mood", None, history=10)
        mood.set("old")
        page = superuser.get(change_url("mood"))
        superuser.post(change_url("mood"), {"version": version_in(page), "value": '"new"'})
        page = superuser.get(change_url("mood"))
        newest = page.context["changes"][0]
        assert (newest["record"].actor, newest["old"], newest["new"]) == ("superuser", "old", "new")
        superuser.post(change_url("mood"), {"version": version_in(page), "value": newest["revert"]})
        assert mood.get() == "old"
        assert [record.new for record in mood.history()] == ["old", "new", "old"]

    def test_goes_on_where_the_ref_is_not_declared(self, superuser: Client) -> None:
        mood: DRef[Any] = DRef("mood", None, history=10)
        mood.set("old")
        del mood
        page = superuser.get(change_url("mood"))
        superuser.post(change_url("mood"), {"version": version_in(page), "value": '"new"'})
        assert [change["new"] for change in superuser.get(change_url("mood")).context["changes"]] == ["new", "old"]

    def test_none_is_begun_by_the_admin(self, superuser: Client) -> None:
        anything("mood").set("old")
        page = superuser.get(change_url("mood"))
        superuser.post(change_url("mood"), {"version": version_in(page), "value": '"new"'})
        assert superuser.get(change_url("mood")).context["changes"] == []
