"""With `missing=`, a new row stores its default on every path that inserts, and older rows keep theirs."""

import itertools
import json
import uuid

import pytest
from django.core import serializers
from django.db import connections, transaction

from dref_django import Unavailable
from dref_django.core.commands import Write
from dref_django.fields import DRefCounterField, DRefField
from tests.fields.counted import sent
from tests.fields.lifecycle.next_release import NEW_DEFAULT, OLD_DEFAULT, with_field, with_new_default
from tests.fields.shop.models import Part, Product
from tests.settings import NOWHERE_REDIS
from tests.support.kinds import installed, make

pytestmark = pytest.mark.django_db(
    databases=["default", "pg"], transaction=True, available_apps=["dref_django", "tests.fields.shop"]
)
both_databases = pytest.mark.parametrize("pair", [("default", "memory"), ("pg", "redis")], indirect=True, ids="-".join)
NextPart = with_new_default(Part)
NextProduct = with_new_default(Product)


def values(model, database="default"):
    return {row.sku: row.ref.get() for row in model.objects.using(database)}


def upsert(rows):
    unique = {} if connections[rows.db].vendor == "mysql" else {"unique_fields": ["sku"]}
    objects = [rows.model(sku="old"), rows.model(sku="new")]
    rows.bulk_create(objects, update_conflicts=True, update_fields=["title"], **unique)


def ignore_conflicts(rows):
    objects = [rows.model(sku="old"), rows.model(sku="new")]
    for each in objects:
        each.clean_fields(exclude=["title"])  # it reads the default
    rows.bulk_create(objects, ignore_conflicts=True)


INSERTS = {
    "create": lambda rows: rows.create(sku="new"),
    "get_or_create": lambda rows: rows.get_or_create(sku="new"),
    "raw": lambda rows: rows.model(sku="new").save_base(raw=True, using=rows.db),
    "bulk_create": lambda rows: rows.bulk_create([rows.model(sku="new")]),
    "upsert": upsert,
    "ignore_conflicts": ignore_conflicts,
}


@both_databases
@pytest.mark.parametrize(("old", "new"), [(Part, NextPart), (Product, NextProduct)], ids=["auto", "uuid"])
def test_both_releases_read_each_row_with_the_default_that_it_was_created_with(database, old, new):
    for name, insert in INSERTS.items():
        old.objects.using(database).create(sku="old")
        insert(new.objects.using(database))
        assert values(old, database) == values(new, database) == {"old": OLD_DEFAULT, "new": NEW_DEFAULT}, name
        old.objects.using(database).all().delete()


@pytest.mark.usefixtures("memory")
class TestNewRow:
    def test_stores_its_default_where_a_bulk_insert_returns_no_keys(self, monkeypatch):
        monkeypatch.setattr(type(connections["default"].features), "can_return_rows_from_bulk_insert", False)
        NextPart.objects.bulk_create([NextPart(sku="a"), NextPart(sku="b", ref=1)])
        assert values(Part) == {"a": NEW_DEFAULT, "b": 1}

    def test_from_a_fixture_without_the_field_stores_its_default(self, monkeypatch):
        monkeypatch.setattr("django.core.serializers.python.Deserializer._get_model_from_node", lambda *_: NextPart)
        (loaded,) = serializers.deserialize("json", json.dumps([{"model": "shop.part", "fields": {"sku": "a"}}]))
        loaded.save()
        assert values(Part) == {"a": NEW_DEFAULT}

    def test_keeps_a_value_that_was_written_before_it(self):
        key = uuid.uuid4()
        NextProduct.ref.at(key).set(40)
        assert NextProduct.objects.create(pk=key).ref.get() == 40

    def test_replaces_the_value_of_a_former_row(self):
        key = Part.objects.create(ref=40).pk
        Part.objects.all()._raw_delete("default")
        assert NextPart.objects.create(pk=key).ref.get() == NEW_DEFAULT

    def test_does_not_replace_the_value_of_a_row_in_a_database_with_the_same_names(self, settings):
        settings.DREF_FIELD_NAMESPACE = "tests.fields.lifecycle.namespaces.shared"
        live = Part.objects.create(ref=40)
        NextPart.objects.using("pg").create(pk=live.pk)
        assert live.ref.get() == 40

    def test_counts_from_its_default_inside_its_transaction(self):
        with transaction.atomic():
            part = NextPart.objects.create(sku="a")
            assert NextPart.ref.at(part.pk).increment() == NEW_DEFAULT + 1
            part.save()
        assert values(Part) == {"a": NEW_DEFAULT + 1}

    def test_that_is_a_copy_of_an_old_row_has_the_old_default(self):
        Part.objects.create(sku="a")
        part = NextPart.objects.get()
        part.pk = None
        part.sku = "b"
        part.save()
        assert values(NextPart) == {"a": OLD_DEFAULT, "b": OLD_DEFAULT}

    def test_stores_the_computed_default_that_it_has_shown(self):
        model = with_field(Part, DRefField, default=itertools.count(1).__next__, missing=0, type=int)
        part = model(sku="shown")
        shown = part.ref.loaded
        model.objects.bulk_create([model(sku="a"), model(sku="b")])
        part.save()
        assert values(model) == {"shown": shown, "a": shown + 1, "b": shown + 2}


@both_databases
@pytest.mark.parametrize("clears_key", [False, True])
def test_retried_insert_stores_the_default(database, clears_key):
    part = NextPart(sku="a")
    with transaction.atomic(database):
        part.save(using=database)
        transaction.set_rollback(True, database)
    if clears_key:
        part.pk = None
    part.save(using=database)
    assert values(Part, database) == {"a": NEW_DEFAULT}


@pytest.mark.parametrize("pair", [("default", "memory")], indirect=True, ids="-".join)
def test_default_that_equals_missing_is_not_stored(backend):
    model = with_field(Part, DRefCounterField, default=NEW_DEFAULT, missing=NEW_DEFAULT)
    model.objects.create(sku="first")
    with sent(backend) as batches:
        assert model.objects.create().ref.get() == NEW_DEFAULT
    assert not [command for batch in batches for command in batch if isinstance(command, Write)]


def test_row_whose_default_cannot_be_stored_is_not_created(request):
    with installed(make("redis", request, options={"URL": NOWHERE_REDIS}, timeout=0.05)):
        for insert in (INSERTS["create"], INSERTS["bulk_create"]):
            with pytest.raises(Unavailable):
                insert(NextPart.objects.all())
    assert not Part.objects.exists()
