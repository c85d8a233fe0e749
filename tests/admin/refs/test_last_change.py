"""Changes made by people are recorded without `history=`, and the pages never blame the wrong person."""

import pytest
from asgiref.sync import async_to_sync
from django.utils import translation

from dref_django import Counter, DRef, Flag
from dref_django.live.page import writes
from dref_django.refs import catalog, history
from dref_django.testing import isolate
from tests.admin.conftest import ROOT
from tests.admin.forms import Form
from tests.admin.page_text import words
from tests.fields.shop.models import Article
from tests.management.conftest import dref

pytestmark = pytest.mark.django_db
FORM = f"{ROOT}settings/tests.admin.refs.test_5Flast_5Fchange.Fees/form/"
DETAILS = f"{ROOT}settings/fees.fee/change/"
FLAGS = f"{ROOT}flags/?q=fees."


class Fees:
    fee = DRef("fees.fee", 5)
    terms = DRef("fees.terms", "")
    token = DRef("fees.token", "", history=0)
    waived = Flag("fees.waived")


def save(client, **entries):
    assert client.post(FORM, Form(client.get(FORM)).edited(entries)).status_code == 302


def changes(ref):
    return [(record.old, record.new) for record in ref.history()]


@pytest.fixture
def owner(client_of):
    return client_of("owner")


@pytest.mark.usefixtures("any_backend")
class TestOnEveryBackend:
    def test_admin_and_shell_are_recorded_and_can_be_reverted(self, owner, monkeypatch):
        monkeypatch.setenv("LOGNAME", "deploy")
        save(owner, Fee="9", Terms="30 days")
        assert words(owner.get(FORM)).count("Last changed by owner, 20") == 2
        dref("set", "fees.fee", "0")
        assert changes(Fees.fee) == [(9, 0), (None, 9)]
        page = owner.get(DETAILS)
        assert "Last changed by deploy (shell)" in words(page)
        owner.post(DETAILS, {"version": page.context["version"], "value": page.context["changes"][0]["revert"]})
        assert Fees.fee.get() == 9

    def test_later_change_by_code_is_not_blamed_on_the_person(self, owner):
        save(owner, Fee="9", Terms="a" * 5000)
        Fees.terms.set("b" * 5000)  # the record holds neither value
        for value in (7, 9):  # 9 is what the person had saved
            Fees.fee.set(value)
            assert words(owner.get(FORM)).count("Last changed by code") == 2
        assert "Last changed by code" in words(owner.get(DETAILS))
        Fees.fee.delete()
        assert "expired or was deleted by code" in words(owner.get(DETAILS))
        assert changes(Fees.fee) == [(None, 9)]

    def test_restored_backup_still_names_the_person(self, owner, tmp_path):
        save(owner, Fee="9")
        path = str(tmp_path / "backup")
        assert dref("backup", path).code == 0
        Fees.fee.set(1)
        assert dref("restore", path, "--replace").code == 0
        assert "Last changed by owner" in words(owner.get(FORM))

    def test_flag_shows_the_later_of_its_state_and_its_rules(self, owner):
        assert "Last changed" not in words(owner.get(FLAGS))
        for actor, percent in (("ann", 5), ("bob", 10)):
            with history.acting(actor):
                Fees.waived.roll_out(percent=percent)
            assert f"Last changed by {actor}" in words(owner.get(FLAGS))
        Fees.waived.set(False)
        assert "No user was recorded" in words(owner.get(FLAGS))


class TestOnMemory:
    @pytest.fixture(autouse=True)
    def _empty_store(self):
        with isolate():
            yield

    def test_last_twenty_are_kept(self):
        for number in range(25):
            catalog.put("fees.fee", number, expect=None)
        assert [new for _old, new in changes(Fees.fee)] == list(range(24, 4, -1))

    def test_longer_history_of_another_declaration_is_not_shortened(self):
        for number in range(30):
            DRef("fees.fee", 5, history=100).set(number)
        dref("set", "fees.fee", "99")
        assert len(Fees.fee.history()) == 30

    def test_history_0_records_nothing_even_if_a_history_exists(self, owner):
        DRef("fees.token", "", history=5).set("old")
        save(owner, Token="one")
        dref("set", "fees.token", "two")
        assert "No user was recorded" in words(owner.get(FORM))
        dref("delete", "fees.token")
        assert changes(Fees.token) == []

    @pytest.mark.parametrize("options", [{}, {"flush_interval": 60}])
    def test_add_and_delete_are_recorded(self, options):
        seats = Counter("fees.seats", 10, **options)
        assert dref("add", "fees.seats", "2").out == "12\n"
        dref("delete", "fees.seats")
        assert changes(seats) == [(12, None), (None, 12)]

    def test_counter_that_is_too_busy_to_record_is_still_changed(self, monkeypatch, caplog):
        monkeypatch.setattr(history, "TRIES", 2)
        hits = Counter("fees.hits")
        with history.acting(lambda: str(hits.increment())):  # runs between each read and its write
            assert catalog.add("fees.hits", 100) > 100
        assert hits.history() == []
        assert "changes too often" in caplog.text

    def test_undeclared_refs_and_live_pages_begin_no_history(self):
        views = Article.objects.create().views.name
        assert dref("set", "fees.other", "3", "--new").code == 0
        for name in (views, "fees.fee"):
            async_to_sync(writes.put)(name, "default", "3")
        assert [catalog.records(name) for name in (views, "fees.other", "fees.fee")] == [[], [], []]

    def test_last_change_of_a_flag_needs_the_permission_for_flags(self, owner, client_of):
        save(owner, Waived=True)
        assert "Last changed by owner" in words(client_of("onlooker").get(FORM))
        assert "Last changed" not in words(client_of("pricer").get(FORM))

    def test_last_change_is_translated_and_escaped(self, owner):
        with history.acting("<ann>"):
            catalog.put("fees.fee", 1, expect=None)
        for language in ("de", "es", "fr", "ja", "pt-br", "zh-hans"):
            with translation.override(language):
                text = words(owner.get(FORM))
            assert "<ann>" in text
            assert "Last changed" not in text
