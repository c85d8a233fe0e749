"""A move replaces no value that was changed in the target, too."""

import pytest

from dref_django.backups.copy import Copier
from dref_django.core.commands import Add, Delete, Expire, Read, Write
from dref_django.core.names import HISTORY_SUFFIX, grouped
from tests.backups.conftest import stored

HOUR = 3_600_000_000


@pytest.fixture
def move(new_store):
    old, new = new_store(), new_store()
    old.execute([Write("order", b"new"), Write("other", b"new")])
    copier = Copier(old, new)
    copier.refresh()
    return old, new, copier


@pytest.mark.parametrize("kind", ["memory", "redis", "postgres", "raft", "cluster"])
@pytest.mark.parametrize("name", ["order", grouped("checkout", "dref.rollout")], ids=["ref", "rollout"])
def test_target_keeps_its_value_until_both_sides_agree(kind, name, new_store):
    old, new = new_store(), new_store(kind)
    copier = Copier(old, new, overwrite=True)
    for value in (b"draft", b"sent", b"new"):
        old.execute([Write(name, value)])
        assert copier.refresh() == 1
    old.execute([Write(name, b"pending"), Write("other", b"copied")])
    new.execute([Write(name, b"paid")])
    assert copier.refresh() == 1
    restarted = Copier(old, new)
    assert restarted.refresh() == 0
    assert copier.conflicts == restarted.conflicts == {name}
    assert stored(new) == {name: b"paid", "other": b"copied"}

    new.execute([Write(name, b"pending")])
    copier.refresh()
    assert not copier.conflicts
    old.execute([Delete(name)])
    copier.refresh()
    assert stored(new) == {"other": b"copied"}


@pytest.mark.parametrize(
    ("in_source", "in_target"),
    [
        pytest.param(Delete("order"), Write("order", b"paid"), id="deleted in the source"),
        pytest.param(Write("order", b"pending"), Delete("order"), id="deleted in the target"),
        pytest.param(Write("order", b"pending"), Write("order", b"new"), id="set to the copied value"),
        pytest.param(Write("order", b"pending"), Expire("order", HOUR), id="given an expiry"),
        pytest.param(Write("order", b"sold", ttl=HOUR), Write("order", b"sold"), id="only one expires"),
        pytest.param(Write("late", b"pending"), Write("late", b"paid"), id="created on both sides"),
        pytest.param(Write("late", 7, ttl=HOUR), Write("late", b"paid"), id="an integer in the source"),
    ],
)
def test_every_kind_of_change_conflicts(move, in_source, in_target):
    old, new, copier = move
    old.execute([in_source])
    new.execute([in_target])
    (before,) = new.execute([Read(in_target.name)])
    copier.refresh()
    (after,) = new.execute([Read(in_target.name)])
    assert (after.data, after.version) == (before.data, before.version)
    assert copier.conflicts == {in_target.name}


@pytest.mark.parametrize("change", [Write("order", b"paid"), Delete("order"), Add("visits", 1)])
def test_same_change_on_both_sides_is_no_conflict(move, change):
    old, new, copier = move
    for backend, history in ((old, b"old"), (new, b"new")):
        backend.execute([change, Write(change.name + HISTORY_SUFFIX, history)])
    copier.refresh()
    assert not copier.conflicts
    assert copier.refresh() == 0


def test_write_between_the_comparison_and_the_copy_is_kept(move, monkeypatch):
    old, new, copier = move
    execute = new.execute

    def racing(commands):
        replies = execute(commands)
        if commands == [Read("order")] and replies[0].data != b"paid":
            execute([Write("order", b"paid")])
        return replies

    monkeypatch.setattr(new, "execute", racing)
    old.execute([Write("order", b"pending")])
    copier.refresh()
    assert stored(new)["order"] == b"paid"
    assert copier.conflicts == {"order"}


def test_write_of_a_second_copy_is_no_conflict(move):
    old, new, copier = move
    old.execute([Write("order", b"pending")])
    Copier(old, new).refresh()
    old.execute([Write("order", b"paid")])
    copier.refresh()
    assert stored(new)["order"] == b"paid"
    assert not copier.conflicts
