"""`restore --missing` fills in what a store lacks, and changes nothing that it has."""

import pytest

from dref_django import Counter, DRef, Log
from dref_django.backends.identity import store_id
from tests.management.conftest import dref

from .conftest import stored


@pytest.mark.parametrize("kind", ["memory", "redis"])
def test_only_missing_refs_and_logs_are_restored(new_store, file, kind):
    new_store()
    for number in range(8):
        Counter(f"page.{number}").set(10)
    Log("lost").append("old")
    Log("used").append("old")
    assert dref("backup", str(file)).code == 0

    target = new_store(kind)
    for name in ("page.1", "page.2", "later"):
        Counter(name).set(1)
    Log("used").append("new")
    assert "7 restored, 0 expired since, 3 kept" in dref("restore", str(file), "--missing").out
    assert [Counter(f"page.{number}").get() for number in range(4)] == [10, 1, 1, 10]
    assert Counter("later").get() == 1
    assert [[event.value for event in Log(name).read()] for name in ("lost", "used")] == [["old"], ["new"]]
    before = stored(target)
    assert "0 restored" in dref("restore", str(file), "--missing").out
    assert stored(target) == before


def test_a_ref_that_the_site_sets_meanwhile_is_kept(new_store, file):
    new_store()
    DRef("a").set("old")
    DRef("b").set("old")
    dref("backup", str(file))
    target = new_store()
    send = target.send

    def send_and_interfere(commands, now, timeout):
        replies = send(commands, now, timeout)
        if [getattr(each, "name", "") for each in commands] == ["a", "b"]:
            target.send = send
            DRef("a").set("new")
        return replies

    target.send = send_and_interfere
    assert "1 restored" in dref("restore", str(file), "--missing").out
    assert (DRef("a").get(), DRef("b").get()) == ("new", "old")


def test_a_ref_whose_type_has_changed_is_kept(new_store, file):
    new_store()
    DRef("a").set(1), DRef("b").set("old")
    dref("backup", str(file))
    DRef("a").set("new"), DRef("b").set(2)
    assert dref("restore", str(file), "--missing").code == 0
    assert (DRef("a").get(), DRef("b").get()) == ("new", 2)


def test_the_store_does_not_become_the_successor_of_the_saved_one(new_store, file):
    """That would hide the loss, although the kept refs may be wrong."""
    lost = store_id.identify(new_store()).id
    DRef("a").set(1)
    dref("backup", str(file))
    target = new_store()
    assert dref("restore", str(file), "--missing").code == 0
    assert lost not in store_id.lineage(target)


def test_it_excludes_replace(file):
    assert "not allowed with" in dref("restore", str(file), "--missing", "--replace").err


def test_kept_refs_that_differ_are_named_and_those_that_fell_come_first(new_store, file):
    new_store()
    for number in range(25):
        Counter(f"page.{number}").set(10)
    Counter("same").set(3), Counter("visits").set(900)
    dref("backup", str(file))
    new_store()
    for number in range(25):
        Counter(f"page.{number}").set(11)
    Counter("same").set(3), Counter("visits").set(1)
    said = dref("restore", str(file), "--missing").err
    assert "26 existing refs differ" in said
    assert "dref add" in said
    assert said.index("'visits': 1, in the file 900") < said.index("'page.0': 11, in the file 10")
    assert said.count(", in the file") == 20
