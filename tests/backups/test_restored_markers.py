"""The markers of a recovery share a few entries, in a format that stays readable."""

import hashlib
import json
import zlib
from contextlib import closing

import pytest

from dref_django.backends.contents import all_rows
from dref_django.backends.identity.recovery import LIFE, Recovery
from dref_django.core.commands import Read, Write
from dref_django.fields.mirror import restored
from dref_django.fields.mirror.markers import entry
from dref_django.fields.mirror.restored import Restored, RestoredMarkers
from tests.fields.shop.models import Article
from tests.fields.site import ModelSite
from tests.management.conftest import dref
from tests.releases.stores import RELEASES, unpack

from .shop import BackupShop, columns, stocks, uses_databases

RECOVERY = Recovery(lost=1, store=2, damage=0, began=500)
COUNT = "dref.mirror\x1fbundles.1"
BUNDLE = "dref.mirror\x1fbundle.1.{}".format(int(hashlib.sha256(b"stock:12").hexdigest()[:32], 16) % 7)
"""Of "stock:1200" to "stock:1299", if there are seven."""


class TestFormat1:
    def test_is_read(self, new_store):
        backend = new_store()
        single = "dref.mirror\x1frestored." + hashlib.sha256(b"stock:1236").hexdigest()[:32]
        bundle = b'[500,{"stock:1234":[10,40,20],"stock:1235":[11,true,0],"stock:1236":[12,1,20]}]'
        writes = Write(COUNT, b"[500,7]"), Write(BUNDLE, zlib.compress(bundle)), Write(single, b"[500, 13, 2]")
        _, of_bundle, of_single = backend.execute(writes)

        names = ["stock:1234", "stock:1235", "stock:1236", "stock:1237"]
        assert RestoredMarkers(backend, RECOVERY).read(names) == {
            "stock:1234": Restored(10, 40, 20),
            "stock:1235": Restored(11, True, of_bundle.version),
            "stock:1236": Restored(13, 2, of_single.version),
        }
        assert RestoredMarkers(backend, RECOVERY._replace(began=501)).read(names) == {}

    def test_newer_marker_in_a_bundle_replaces_a_single_one(self, new_store):
        backend = new_store()
        backend.execute([Write(entry("restored", "stock:1"), b"[500, 13, 2]")])
        markers = RestoredMarkers(backend, RECOVERY)
        markers.begin(1)
        backend.execute(markers.writes([("stock:1", Restored(14, 3))]))
        assert markers.read(["stock:1"])["stock:1"].value == 3

    def test_is_written(self, new_store):
        backend = new_store()
        first = RestoredMarkers(backend, RECOVERY)
        first.begin(400)
        (earlier,) = backend.execute(first.writes([("stock:1234", Restored(10, 40))]))
        second = RestoredMarkers(backend, RECOVERY)
        second.begin(4000)
        backend.execute(second.writes([("stock:1235", Restored(11, True))]))

        count, bundle = backend.execute([Read(COUNT), Read(BUNDLE)])
        assert count.data == b"[500,7]"
        markers = {"stock:1234": [10, 40, earlier.version], "stock:1235": [11, True, 0]}
        assert json.loads(zlib.decompress(bundle.data)) == [500, markers]
        assert 0 < bundle.left <= LIFE < count.left


@pytest.fixture
def shop(request, tmp_path):
    with closing(BackupShop(request, getattr(request, "param", "redis"), tmp_path)) as shop:
        yield shop


@uses_databases
def test_markers_take_little_room_beside_the_refs(shop):
    Article.objects.bulk_create(Article(score=1000 + number) for number in range(300))
    shop.flush()
    file = shop.back_up()
    shop.lose_store()
    shop.restore(file)

    ours = [row for row in all_rows(shop.backend.execute, values=True) if row.name.startswith("dref.mirror")]
    assert len(ours) <= 10
    assert sum(len(row.data) for row in ours if isinstance(row.data, bytes)) < 300 * 20
    assert columns() == list(range(1000, 1300))


@uses_databases
@pytest.mark.parametrize("shop", ["redis", "cluster"], indirect=True)
def test_a_repeated_restore_finds_the_markers_that_a_full_bundle_could_not_take(shop, monkeypatch):
    monkeypatch.setattr(restored, "FULL", 2)
    rows = [shop.add(100) for _ in range(4)]
    shop.flush()
    older = shop.back_up()
    for row in rows:
        row.score.decrement(10)
    newer = shop.back_up()
    shop.lose_store()

    shop.restore(older)
    rows[0].score.decrement(1)
    rows[3].score.decrement(1)
    shop.restore(newer)
    assert stocks() == columns() == [99, 90, 90, 99]


@uses_databases
def test_a_restore_stops_if_another_one_writes_its_markers(shop, monkeypatch):
    """It must not skip the ref, as it does one that the site has changed."""
    shop.add(100)
    shop.flush()
    file = shop.back_up()
    shop.lose_store()
    writes = RestoredMarkers.writes

    def overtaken(self, markers):
        late = writes(self, markers)
        shop.backend.execute(writes(self, [(name + "0", marker) for name, marker in markers]))
        return late

    monkeypatch.setattr(RestoredMarkers, "writes", overtaken)
    outcome = dref("restore", file, "--replace")
    assert outcome.code == 70
    assert "Another restore has started" in outcome.err


BEGIN = """
import redis
manage("makemigrations shop"), manage("migrate")
unsold, sold = (Item.objects.create(stock=100) for _ in range(2))
manage("dref mirror --once"), manage("dref backup older")
unsold.stock.decrement(10), sold.stock.decrement(10)
manage("dref backup newer"), manage("dref doctor")
with redis.Redis.from_url(settings.DREF_BACKENDS["default"]["OPTIONS"]["URL"]) as client:
    client.delete(*client.scan_iter(f"*{settings.DREF_BACKENDS['default']['KEY_PREFIX']}*"))
assert "Because of the data loss" in (said := manage("dref restore older --replace")), said
sold.stock.decrement(1)
"""
STOCKS = "assert (found := [row.stock.get() for row in Item.objects.order_by('pk')]) == [90, 99], found"


@pytest.mark.trial
def test_a_recovery_that_the_previous_release_began_is_repeated_and_it_keeps_running(tmp_path, redis_server):
    old = unpack(RELEASES[-1], "package", tmp_path / "release")
    site = ModelSite(tmp_path, redis_server.url)
    site.models("class Item(models.Model):\n    stock = DRefCounterField(mirror=True)")
    site.run(BEGIN, tree=old)
    site.run(f'manage("dref restore newer --replace")\n{STOCKS}')
    site.run(
        'for line in ("mirror --once", "list", "backup after", "restore older --replace"):\n'
        '    assert "FAILED" not in (said := manage(f"dref {line}")) and "bundle" not in said, said\n' + STOCKS,
        tree=old,
    )
