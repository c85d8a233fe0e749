"""Rows, dumps and migrations while their store is emptied or replaced."""

import secrets

import pytest

from .site import ModelSite

pytestmark = pytest.mark.trial

MODELS = """
    from dref_django import track
    class Item(models.Model):
        sold = models.IntegerField(default=0)
        stock = DRefCounterField(default=5, mirror=True)
    changes = track(Item)
"""
REFUSED = """
    from dref_django import Unavailable
    def is_refused(function):
        try:
            function()
        except Unavailable as error:
            return "emptied or replaced" in str(error)
"""


@pytest.fixture
def site(tmp_path, redis_server):
    """A site with two rows, whose settings then name an empty store."""
    site = ModelSite(tmp_path, redis_server.url)
    site.settings["SILENCED_SYSTEM_CHECKS"] = []
    site.models(MODELS)
    site.run("""
        manage("makemigrations shop"), manage("migrate")
        Item.objects.create(sold=3, stock=40), Item.objects.create(stock=50)
        manage("dref mirror --once")
    """)
    site.settings["DREF_BACKENDS"]["default"]["KEY_PREFIX"] = secrets.token_hex(8)
    return site


def test_rows_can_be_changed_deleted_and_dumped_but_have_no_values(site):
    site.run(f"""{REFUSED}
    first, second = Item.objects.order_by("pk")
    assert is_refused(first.stock.get) and is_refused(lambda: first.stock.loaded)
    assert is_refused(lambda: Item.objects.create(stock=7))
    first.sold += 1
    first.save()
    second.delete()
    assert list(Item.objects.values_list("sold", "stock_mirror")) == [(4, 40)]
    try:
        manage("dumpdata shop --output dump.json")
    except Exception as error:
        assert "All rows were written" in str(error)
    assert '"sold": 4' in open("dump.json").read()
    """)


def test_mirrored_columns_bring_the_values_back(site):
    site.run(f"""{REFUSED}
    assert "2 refs restored" in manage("dref mirror --once --missing restore")
    assert is_refused(Item.stock.at(1).get)
    manage("dref accept")
    assert Item.stock.at(1).get() == 40
    """)


def test_running_flusher_keeps_the_columns_beyond_the_acceptance(site):
    site.run("""
        import threading, time
        from dref_django.fields.mirror.flusher import Flusher
        flusher = Flusher("default")
        threading.Thread(target=flusher.run, daemon=True).start()
        while not flusher.leads:
            time.sleep(0.01)
        flusher.stop()
        manage("dref accept"), manage("dref mirror --once")
        assert sorted(Item.objects.values_list("stock_mirror", flat=True)) == [40, 50]
    """)


def test_migrate_copies_a_column_to_refs(site):
    site.models(MODELS.replace("    changes", "        orders = DRefCounterField()\n    changes"))
    site.migration("shop.0002_copy", "shop.0001_initial", "CopyToRefs('item', 'sold', 'orders')", atomic=False)
    site.run("""
        said = manage("migrate")
        assert "0002_copy... OK" in said and "dref accept" in said, said
        manage("dref accept")
        assert Item.orders.at(1).get() == 3
    """)
