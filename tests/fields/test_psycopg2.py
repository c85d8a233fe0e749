"""A site whose models are in PostgreSQL through psycopg2, and that cannot import psycopg 3."""

import subprocess
import sys

import pytest

from tests.fields.site import ModelSite
from tests.releases.stores import new_database
from tests.support.patience import PATIENCE
from tests.support.processes import ROOT

pytestmark = [pytest.mark.trial, pytest.mark.not_mysql("is about a driver of PostgreSQL")]

MODELS = """
import uuid
from dref_django import FencedModel

class Item(FencedModel):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    data = models.BinaryField(default=b"ab")
    note = DRefField(default="")
    score = DRefCounterField(mirror=True)

class Blob(models.Model):
    id = models.BinaryField(primary_key=True)
    uses = DRefCounterField(mirror=True)
    content = DRefField(default=b"")
    content_before = models.BinaryField(default=b"")
"""
MIGRATED = """
from django.db import connection, transaction
assert connection.Database.__name__ == "psycopg2"
for line in ("makemigrations shop", "migrate", "migrate dref_django zero --noinput", "migrate"):
    assert "FAILED" not in manage(line), line
"""
USUAL = """
from dref_django import fence, lock, track

changes = track(Item)
item = Item.objects.create(note="100%")
with transaction.atomic():
    item.note = "undone"
    item.save()
    transaction.set_rollback(True)
assert (Item.note.at(item.pk).get(), changes.get()) == ("100%", 1)
item.score.increment(7)
manage("dref mirror --once")
with lock("items") as held, fence(held):
    assert Item.objects.filter(score=7).update(data=b"cd") == 1
connection.cursor().execute("DELETE FROM shop_item")
Item.objects.create(score=1)
assert "2 refs without a row" in manage("dref prune --older-than 0")
"""
BINARY = """
from dref_django import track
from django.template import Context, Engine

for number in (1, 2, 3):
    Blob.objects.create(id=b"key%d" % number, uses=number, content_before=b"early")
for blob in Blob.objects.all():
    blob.uses.increment(10)
assert [blob.uses.loaded for blob in Blob.objects.order_by("pk")] == [11, 12, 13]
assert [blob.uses.loaded for blob in Blob.objects.order_by("pk").with_refs()] == [11, 12, 13]
manage("dref mirror --once")
manage("dref prune --older-than 0 --delete")
assert (Blob.objects.filter(uses=12).count(), Blob.uses.at(b"key2").get()) == (1, 12)

track(Item, live=["data"])
page = Engine(libraries={"dref": "dref_django.templatetags.dref"}).from_string("{% load dref %}{% dref item.data %}")
Item.objects.create(data=b"abc")
assert ">YWJj<" in page.render(Context({"item": Item.objects.get()}))
"""
CONVERTED = """
assert "FAILED" not in manage("migrate shop 0002")
assert Blob.content.at(b"key1").get() == b"early"
Blob.objects.filter(pk=b"key2").update(content_before=b"late")
assert "FAILED" not in manage("migrate shop 0003")
assert [blob.content.get() for blob in Blob.objects.order_by("pk")] == [b"early", b"late", b"early"]
"""


@pytest.fixture
def site(tmp_path, postgres_server, redis_server):
    site = ModelSite(tmp_path, redis_server.url)
    site.models(MODELS)
    (tmp_path / "psycopg.py").write_text("raise ImportError('only psycopg2 is installed')")
    with new_database(postgres_server.url) as database:
        site.settings["DATABASES"] = {"default": database}
        yield site


def test_migrations_fields_mirrors_tracking_and_fences_work(site):
    assert "psycogreen" not in site.run(MIGRATED + USUAL, ROOT)


def test_binary_keys_and_columns_work(site):
    site.run(MIGRATED + BINARY, ROOT)
    arguments = '("Blob", column="content_before", ref="content")'
    site.migration("shop.0002_copy", "shop.0001_initial", f"CopyToRefs{arguments}", atomic=False)
    site.migration("shop.0003_finish", "shop.0002_copy", f"FinishCopyToRefs{arguments}", atomic=False)
    site.run(CONVERTED, ROOT)


def test_postgres_backend_says_that_psycopg_3_replaces_the_driver(site):
    program = 'assert "instead of psycopg2 for the whole project" in manage("check")'
    site.run(program, ROOT, DREF_BACKENDS={"default": {"BACKEND": "postgres"}})


@pytest.mark.parametrize(("callback", "warnings"), [("None", 1), ("psycopg2.extras.wait_select", 0)])
def test_gevent_is_warned_of_once_unless_queries_yield(site, callback, warnings):
    """psycogreen sets such a callback, possibly after Django's setup."""
    program = [
        "import gevent.monkey; gevent.monkey.patch_all()",
        f"import django.conf; django.conf.settings.configure(**{site.settings!r}); django.setup()",
        f"import psycopg2.extras; psycopg2.extensions.set_wait_callback({callback})",
        *["django.db.connection.connect(); django.db.connection.close()"] * 2,
    ]
    command = [sys.executable, "-c", "\n".join(program)]
    done = subprocess.run(command, cwd=site.folder, capture_output=True, text=True, timeout=PATIENCE, check=True)
    assert done.stderr.count("Install psycogreen") == warnings
