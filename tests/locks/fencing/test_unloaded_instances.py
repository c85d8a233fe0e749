"""An instance that was built by hand, or loaded in part, may have its key in only one of several fields."""

import pytest

from dref_django import LockLost, fence

from .models import KINDS, Coded, CodedChild, CodedGrandchild, KeyedChild, Tidy
from .writes import FORMER, NEWER

pytestmark = pytest.mark.django_db(databases=["default", "pg"])

Memo = KINDS["child that inherits only the note"]
WRITES = {
    "delete": (CodedChild, lambda key, alias: CodedChild(pk=key).delete(alias)),
    "delete of a grandchild": (CodedGrandchild, lambda key, alias: CodedGrandchild(pk=key).delete(alias, True)),
    "raw save": (CodedChild, lambda key, alias: CodedChild(pk=key, note="new").save_base(raw=True, using=alias)),
    "save by the parent's key": (Memo, lambda key, alias: Memo(id=key, note="new").save(using=alias)),
    "save of an inherited field": (Memo, lambda key, alias: Memo(id=key).save(using=alias, update_fields=["note"])),
}


@pytest.mark.parametrize("name", WRITES)
def test_its_row_is_claimed(alias, name):
    model, write = WRITES[name]
    with fence(NEWER):
        key = model.objects.using(alias).create(note="old").pk
    with fence(FORMER), pytest.raises(LockLost):
        write(key, alias)
    assert model.objects.using(alias).get().note == "old"
    with fence(NEWER + 1):
        write(key, alias)
    assert not model.objects.using(alias).filter(note="old").exists()


def test_copy_with_a_new_key_leaves_the_original_alone(alias):
    with fence(FORMER):
        row = CodedChild.objects.using(alias).create()
    row.id = Coded().id
    with fence(NEWER):
        row.save()
    assert sorted(CodedChild.objects.using(alias).values_list("fence_token", flat=True)) == [FORMER, NEWER]


def test_deferred_key_of_the_tokens_table_is_not_mistaken_for_the_instances_own(alias):
    rows = KeyedChild.objects.using(alias)
    with fence(NEWER):
        rows.create(id=1, code=2)
    with fence(FORMER), pytest.raises(LockLost, match="newer token"):
        rows.only("pk").get().delete()
    with fence(NEWER):
        rows.only("pk").get().delete()
    assert not rows.exists()


def test_delete_of_a_missing_row_returns_what_a_mixin_returns(alias):
    with fence(NEWER):
        assert Tidy(pk=1).delete(alias) is None
