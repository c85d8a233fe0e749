"""While a loss is reported, `restore` takes mirrored fields from their columns, and everything else from the file."""

import secrets

import psycopg
import pytest

from tests.fields.site import ModelSite
from tests.settings import postgres_alias
from tests.support.servers import RedisServer

pytestmark = pytest.mark.trial

MODELS = """
class Item(models.Model):
    stock = DRefCounterField(mirror=True)
    listed = DRefFlagField(mirror=True, default=True)
    views = DRefCounterField()
"""
SHOP = """
import random, redis
from django.conf import settings
from django.db import connection
from dref_django.backends import get_backend
from dref_django.backends.identity.comparison import find_loss

def dref(line):
    assert "FAILED" not in (said := manage("dref " + line)), said
    return said

def refs():
    return {row.pk: (row.stock.get(), row.listed.get()) for row in Item.objects.all()}

def columns():
    return {row.pk: (row.stock_mirror, row.listed_mirror) for row in Item.objects.all()}

def trade(dice):
    Item.objects.create(stock=dice.randint(1, 100))
    for row in dice.choices(Item.objects.order_by("pk"), k=30):
        row.stock.decrement(dice.randint(0, row.stock.get()))
        if dice.random() < 0.3:
            row.stock.increment(50)
            row.listed.toggle()
    dref("mirror --once")

def lose_the_store():
    assert find_loss(get_backend()) is None
    get_backend().guard.loss()
    if connection.vendor == "postgresql":
        connection.cursor().execute("TRUNCATE dref_entry")
    else:
        redis.from_url(settings.DREF_BACKENDS["default"]["OPTIONS"]["URL"]).flushdb()
    assert find_loss(get_backend())

manage("makemigrations shop"), manage("migrate")
first, second, *_ = [Item.objects.create(stock=100, views=7) for _ in range(8)]
"""
RECOVERIES = """
for seed, steps in enumerate([
    ["restore refs.dref --replace"],
    ["restore refs.dref"],
    ["mirror --once", "restore refs.dref --replace", "mirror --once --missing restore"],
    ["mirror --once --missing restore", "restore refs.dref --replace"],
    ["mirror --once --missing restore", "restore refs.dref --missing", "accept"],
    ["mirror --once", "restore refs.dref --missing", "accept"],
]):
    dice = random.Random(seed)
    trade(dice)
    first.stock.set(60), first.listed.set(False)
    dref("backup refs.dref")
    trade(dice)
    first.stock.set(0), first.listed.set(True)  # the defaults
    dref("mirror --once")
    truth = columns()
    assert refs() == truth

    lose_the_store()
    said = "".join(map(dref, steps))
    assert refs() == truth, steps
    assert "shop.Item.stock" in said and "from their columns, not from the file" in said, said
    assert (first.views.get(), find_loss(get_backend())) == (7, None)

    trade(dice)
    assert columns() == refs(), steps
"""
A_DAY_LATER = """
dref("backup refs.dref")
first.stock.decrement(60), second.stock.decrement(3)
dref("mirror --once")
"""


@pytest.fixture
def site(tmp_path):
    with RedisServer(appendonly=False) as server:
        site = ModelSite(tmp_path, server.url)
        site.models(MODELS)
        yield site


def test_every_mirrored_value_ends_as_its_column_had_it_on_redis(site):
    site.run(SHOP + RECOVERIES)


@pytest.mark.not_mysql("about PostgreSQL")
def test_every_mirrored_value_ends_as_its_column_had_it_on_postgres(site, postgres_server):
    name = f"shop_{secrets.token_hex(6)}"
    with psycopg.connect(postgres_server.url, autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {name}")
        site.settings["DATABASES"] = {"default": {**postgres_alias(postgres_server.url), "NAME": name}}
        site.settings["DREF_BACKENDS"]["default"] |= {"BACKEND": "postgres", "OPTIONS": {}}
        try:
            site.run(SHOP + RECOVERIES)
        finally:
            connection.execute(f"DROP DATABASE {name} WITH (FORCE)")


def test_missing_keeps_existing_refs_and_accept_chooses_the_file(site):
    steps = """
lose_the_store()
second.stock.set(90)
assert "`manage.py dref accept`" in dref("restore refs.dref --missing")
assert (first.stock.get(), second.stock.get()) == (40, 90)
dref("accept")
assert "column" not in dref("restore refs.dref --replace")
assert (first.stock.get(), second.stock.get()) == (100, 100)
"""
    site.run(SHOP + A_DAY_LATER + steps)


def test_unreadable_columns_stop_it_and_a_ref_without_a_row_comes_from_the_file(site):
    steps = """
lose_the_store()
sql = connection.cursor().execute
sql("ALTER TABLE shop_item RENAME COLUMN stock_mirror TO other")
assert "Nothing was changed" in (said := manage("dref restore refs.dref")) and "dref accept" in said, said
assert first.views.get() == 0
sql("ALTER TABLE shop_item RENAME COLUMN other TO stock_mirror")
sql("DELETE FROM shop_item WHERE id = 2")
dref("restore refs.dref")
assert (first.stock.get(), second.stock.get()) == (40, 100)
"""
    site.run(SHOP + A_DAY_LATER + steps)


def test_columns_of_other_tenants_are_not_overwritten(site):
    site.models(MODELS + "import os\ndef tenant(model, alias):\n    return os.environ.get('TENANT', 'one')")
    steps = """
lose_the_store()
os.environ["TENANT"] = "two"
assert "for each tenant" in dref("restore refs.dref")
os.environ["TENANT"] = "one"
dref("mirror --once --missing restore")
assert (first.stock.get(), first.views.get()) == (40, 7)
"""
    site.run(SHOP + A_DAY_LATER + steps, DREF_FIELD_NAMESPACE="shop.models.tenant")


def test_a_ref_whose_database_lacks_the_table_is_restored_from_the_file(site):
    steps = """
from dref_django import Counter
archived = Counter("archive/" + first.stock.name)
archived.set(5), dref("backup refs.dref"), lose_the_store()
assert "tenant" not in (said := dref("restore refs.dref")), said
assert archived.get() == 5
"""
    site.run(SHOP + steps)


def test_a_newer_file_wins_also_when_the_restored_store_is_lost(site):
    """Each step is a process of its own, so that only the database remembers which store was lost."""
    site.run(SHOP + A_DAY_LATER + "lose_the_store()\ndref('restore refs.dref')")
    tools = SHOP.partition('manage("makemigrations')[0] + "first = Item.objects.get(pk=1)\n"
    site.run(tools + "first.stock.decrement(5)\ndref('backup refs.dref')")
    steps = """
lose_the_store()
assert "the file was newer for 1)" in (said := dref("restore refs.dref")), said
assert first.stock.get() == 35
"""
    site.run(tools + steps)


def test_restore_counts_mirrored_values_and_accept_ends_the_recovery(site):
    program = """
dref("mirror --once"), dref("backup refs.dref"), lose_the_store()
said = dref("restore refs.dref --replace")
assert "16 restored, 0 expired since" in said, said
said = dref("accept")
assert "recovery has ended" in said and "Nothing to accept" not in said, said
"""
    site.run(SHOP + program)
