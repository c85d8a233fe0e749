"""A secret that was recorded before its ref got `history=0` can be erased."""

import pytest

from dref_django import Counter, DRef, Flag
from tests.admin.conftest import change_url
from tests.admin.forms import Form
from tests.admin.page_text import said
from tests.management.conftest import dref

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("any_backend")]


@pytest.fixture
def token(any_backend):
    token = DRef("token", "", history=0)
    DRef("token", "", history=5).set("first-secret")
    return token


@pytest.mark.parametrize("words", [("set", "token", "second"), ("delete", "token")], ids=["set", "delete"])
def test_shell_erases_it_and_says_so_once(token, tmp_path, words):
    assert "Erased the history of 'token'" in dref(*words).err
    assert dref("set", "token", "third").err == ""
    dref("backup", str(tmp_path / "backup"))
    assert b"first-secret" not in (tmp_path / "backup").read_bytes()


def test_delete_erases_it_after_the_value_is_gone(token):
    token.delete()
    assert dref("delete", "token").code == 0
    assert token.history() == []
    assert "Nothing was deleted" in dref("delete", "token").err


def test_add_and_rollout_erase_it():
    seats = Counter("seats", history=0)
    beta = Flag("secret-beta", history=0)
    Counter("seats", history=5).set(1)
    Flag("secret-beta", history=5).set(True)
    assert "Erased" in dref("add", "seats").err
    assert "Erased" in dref("rollout", "secret-beta", "--percent=5").err
    assert seats.history() == beta.history() == []


@pytest.mark.parametrize("way", ["form", "json", "reset"])
def test_admin_erases_it_and_says_so(token, superuser, way):
    page = superuser.get(change_url("token"))
    url, data = {
        "form": (change_url("token"), Form(page).edited({"Value": "second"})),
        "json": (change_url("token"), {"version": token.version(), "value": '"second"'}),
        "reset": (page.context["removal"], {"version": token.version()}),
    }[way]
    (message,) = said(superuser.post(url, data, follow=True))
    assert ". The history of token was erased" in message
    assert token.history() == []


def test_reading_code_and_rejected_changes_erase_nothing(token, superuser):
    token.set("second")
    superuser.get(change_url("token"))
    assert superuser.post(change_url("token"), {"version": 1, "value": '"third"'}).status_code == 409
    assert dref("set", "token", "third", "--if-absent").code == 1
    assert len(token.history()) == 1
