"""Finding and deleting refs that no code declares, in the admin and in the shell."""

import pytest

from dref_django import DRef, Flag
from dref_django.admin.refs import ref_list
from dref_django.refs import catalog
from dref_django.rollouts.flag import flag_for
from tests.admin.conftest import ROOT, change_url
from tests.fields.shop.models import Article
from tests.management.conftest import dref

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("any_backend")]


@pytest.fixture
def old_flags(any_backend):
    for name in ("old.off", "old.some"):
        flag_for(name).roll_out(percent=10)
    flag_for("old.off").set(False)


def listed():
    return [record["name"] for record in dref("list", "--undeclared", "--json").records]


def test_lists_leave_out_declared_refs_and_rows(superuser, old_flags, monkeypatch):
    in_use = Flag("old.in-use")
    in_use.roll_out(percent=5)
    in_use.set(True)
    views = Article.objects.create().views.name
    for name in (views, f"tenant/{views}", "unused.a", "unused.b"):
        catalog.put(name, 1, expect=None)
    expected = ["old.some", "old.off", "unused.a", "unused.b"]
    assert listed() == expected
    assert "on for 10" in dref("list", "old.", "--undeclared", "--values").out

    monkeypatch.setattr(ref_list, "PAGE", 1)
    monkeypatch.setattr(ref_list, "SCAN_SIZE", 2)
    found = []
    url = superuser.get(ROOT).context["filters"]["undeclared"]
    while url:
        context = superuser.get(url).context
        found += [row["ref"].name for row in context["rows"]]
        url = context.get("following")
    assert found == expected


def test_delete_prints_the_value_and_deletes_only_that_ref():
    DRef("old.a", group="g").set({"a": 1})
    DRef("old.a").set(2)
    assert dref("delete", "old.a", "--group", "g") == (0, '{"a":1}\n', "")
    assert dref("delete", "old.*").code == 2
    assert dref("delete", "old.a", "--json").records[0]["value"] == 2
    assert catalog.find_all(["old.a"])[0].data is None


def test_delete_says_why_it_deleted_nothing():
    fee = DRef("old.fee", 5)
    assert dref("delete", fee.name) == (1, "", "'old.fee' has no stored value. Nothing was deleted.")
    assert "Did you mean 'old.fee'" in dref("delete", "old.fe").err
    assert "internal record" in dref("delete", "dref.history", "--group", "old.fee").err


def test_shell_deletes_a_flag_with_its_rollout(old_flags):
    assert dref("delete", "old.off").out == "false\n"
    assert "10" in dref("delete", "old.some").err
    assert listed() == []


def test_admin_deletes_an_undeclared_flag_with_its_rollout(superuser, old_flags):
    for name in ("old.off", "old.some"):
        url = f"{ROOT}{name}/delete/"
        assert url in superuser.get(change_url(name)).content.decode()
        version = superuser.get(url).context["ref"].version
        superuser.post(url, {"version": version + 1})
        assert flag_for(name).rollout.get() is not None
        assert b"was deleted" in superuser.post(url, {"version": version}, follow=True).content
    assert listed() == []
