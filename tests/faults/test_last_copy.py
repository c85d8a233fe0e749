"""Each kind of loss against each of our writers and exporters: no copy of a value is destroyed, and a probe speaks."""

import json
import shutil

import pytest

from tests.backends.identity.site import GuardedSite, command, crash, evict
from tests.fields.site import ModelSite, sqlite
from tests.support.servers import RedisServer

restores_the_folder = pytest.mark.not_mysql("restores the site from a folder with its SQLite file")

BEFORE = """
class Article(models.Model):
    score = DRefCounterField(mirror=True)
    views = models.IntegerField(default=0)
"""
AFTER = BEFORE.replace("models.IntegerField(default=0)", "DRefCounterField()")
PATIENT = """
import json
from dref_django.backends.identity import guard
from tests.support.patience import PATIENCE
guard.CHECK_TIMEOUT = PATIENCE
"""
WRITERS = {
    "flusher": "dref mirror --once",
    "backup": "dref backup refs.dref",
    "copy": "dref copy --from default --to spare --once --overwrite",
    "dumpdata": "dumpdata shop --output new.json",
    "migrate back": "migrate shop 0001",
    "migrate": "migrate",
    "prune": "dref prune --delete",
}
WRITE_AND_LOOK = """
import sqlite3
from dref_django.backups.file import BackupReader
from dref_django.monitoring.health import check

def copies():
    score, views = Article.score.at(1), Article.views.at(1)
    found = {"score": score.get(), "views": views.get(), "spare": Counter(score.name, using="spare").get()}
    with open("refs.dref", "rb") as file:
        found["file"] = {each.name: each.data for each in BackupReader(file).entries()}.get(score.name)
    rows = sqlite3.connect("live.db").execute("SELECT * FROM shop_article")
    row = dict(zip([column[0] for column in rows.description], rows.fetchall()[0]))
    found |= {"mirror": row["score_mirror"], "column": row.get("views")}
    return [place for place, value in found.items() if value == 941]

cells = {}
for writer, line in %r.items():
    said = manage(line)
    probes = [each.probe.name for each in check(timeout=PATIENCE).findings]
    cells[writer] = {"said": said, "copies": copies(), "probes": probes}
open("cells.json", "w").write(json.dumps(cells))
"""


@pytest.fixture(scope="module")
def healthy(tmp_path_factory):
    """Two values of 941. `score` is mirrored; `views` is being moved from a column, which is not dropped yet."""
    folder = tmp_path_factory.mktemp("site")
    with RedisServer(appendonly=False) as server, RedisServer(appendonly=False) as spare:
        site = ModelSite(folder, server.url)
        stores = site.settings["DREF_BACKENDS"]
        stores["spare"] = stores["default"] | {"OPTIONS": {"URL": spare.url}}
        site.models(BEFORE)
        begin = 'manage("makemigrations shop"), manage("migrate"), Article.objects.create(score=41, views=941)'
        site.run(PATIENT + begin)
        save(server, folder / "old.rdb")
        site.models(AFTER)
        site.migration("shop.0002", "shop.0001_initial", 'CopyToRefs("Article", "views", "views")', atomic=False)
        steps = ["migrate", *(WRITERS[each] for each in ("flusher", "backup", "copy"))]
        site.run(PATIENT + f"Article.score.at(1).increment(900)\nassert 'FAILED' not in str([*map(manage, {steps})])")
        drop = 'FinishCopyToRefs("Article", "views", "views"), RemoveField("article", "views")'
        site.migration("shop.0003", "shop.0002", drop, atomic=False)
        save(server, folder / "new.rdb")
        command(spare, "SAVE")
        yield site, server, spare, shutil.copytree(folder, tmp_path_factory.mktemp("kept") / "site")


def save(server, path):
    command(server, "SAVE")
    shutil.copy(server.dir / "dump.rdb", path)


def load(server, path):
    shutil.copy(path, server.dir / "dump.rdb")
    crash(server)


def emptied(site, server):
    command(server, "FLUSHDB")
    site.run(PATIENT + "Article.score.at(1).increment()")


def evicted(site, server):
    evict(server, "*score*", "*views*", "*}names")
    site.run(PATIENT + "Article.score.at(1).increment()")


def set_back(site, server):
    load(server, site.folder / "old.rdb")


def database_restored(site, server):
    night = (site.folder / "live.db").read_bytes()
    site.run(PATIENT + "Article.objects.all().delete()")
    (site.folder / "live.db").write_bytes(night)


def database_copied(site, server):
    shutil.copy(site.folder / "live.db", site.folder / "copy.db")
    settings = {"DATABASES": {"default": sqlite("copy.db")}}
    change = "django.db.connection.cursor().execute('UPDATE shop_article SET views = 5')"
    site.run(PATIENT + change, **settings)
    return settings


OUTSIDE = {"mirror", "column", "file", "spare"}
LOSSES = {  # the copies that must survive, and the probe that must speak
    emptied: (OUTSIDE, "store"),
    evicted: (OUTSIDE, "store"),
    set_back: (OUTSIDE, "store"),
    database_restored: ({"mirror", "column"}, "mirror"),  # the store is whole: a backup may follow the deletion
    database_copied: (OUTSIDE | {"score", "views"}, "owner"),
}


@pytest.fixture(scope="module", params=LOSSES, ids=lambda loss: loss.__name__)
def outcome(request, healthy):
    site, server, spare, kept = healthy
    shutil.copytree(kept, site.folder, dirs_exist_ok=True)
    (site.folder / "refs.dref.after-loss").unlink(missing_ok=True)
    load(server, kept / "new.rdb")
    crash(spare)
    settings = request.param(site, server) or {}
    site.run(PATIENT + WRITE_AND_LOOK % WRITERS, **settings)
    return request.param, json.loads((site.folder / "cells.json").read_text())


@restores_the_folder
@pytest.mark.parametrize("writer", WRITERS)
def test_the_last_copy_survives_and_a_probe_speaks(outcome, writer):
    loss, cells = outcome
    (copies, probe), cell = LOSSES[loss], cells[writer]
    assert copies <= set(cell["copies"]), cell["said"]
    assert probe in cell["probes"]
    assert "unrecognized" not in cell["said"]
    if probe == "store" and writer in ("backup", "copy", "dumpdata"):
        assert "FAILED" in cell["said"]
        assert "dref accept" in cell["said"]


@restores_the_folder
def test_what_is_left_after_a_loss_is_saved(outcome, healthy):
    folder = healthy[0].folder
    assert json.loads((folder / "new.json").read_text())[0]["fields"].keys() >= {"score", "views"}
    assert (folder / "refs.dref.after-loss").exists() == (LOSSES[outcome[0]][1] == "store")


@pytest.mark.trial
def test_a_stock_that_changes_before_the_flusher_looks_leaves_its_former_column_in_the_log(tmp_path):
    """Row 1 loses two sales and has another. Row 2 loses nothing and has a return. Each has 41, its column 40."""
    with RedisServer(appendonly=False) as server:
        site = ModelSite(tmp_path, server.url)
        site.models("class Item(models.Model):\n    stock = DRefCounterField(mirror=True)")
        tools = f"""{PATIENT}
import redis
def mirrored():
    manage("dref mirror --once")
    return list(Item.objects.order_by("pk").values_list("stock", flat=True))
"""
        before = f"""
manage("makemigrations shop"), manage("migrate")
Item.objects.create(stock=42), Item.objects.create(stock=40), mirrored()
redis.Redis.from_url({server.url!r}).save()
Item.stock.at(1).decrement(2)
assert mirrored() == [40, 40]
"""
        assert "is overwritten" not in site.run(tools + before)
        crash(server)
        after = """
Item.stock.at(1).decrement(), Item.stock.at(2).increment()
assert mirrored() == [41, 41]
Item.objects.create().stock.set(7)
for stock in (42, 43):
    Item.stock.at(1).increment()
    assert mirrored() == [stock, 41, 7]
"""
        lines = [line for line in site.run(tools + after).splitlines() if "is overwritten" in line]
        assert "shop.Item.stock" in lines[0]
        assert lines[0].endswith("row 1 had 40, now 41; row 2 had 40, now 41")
        assert not any("now 43" in line or "row 3" in line for line in lines)  # columns from after the loss


def test_restarts_and_deploys_raise_no_alarm(tmp_path):
    with RedisServer(appendonly=True) as server, GuardedSite(tmp_path) as site:
        site.use("redis", {"URL": server.url})
        workers = [site.running(), site.start()]
        backup = f"failure('dref', 'backup', {str(tmp_path / 'refs.dref')!r})"
        for restart in (server.restart, lambda: crash(server)):
            assert not workers[1]("views.increment()", "Counter('gone').set(1)", "Counter('gone').delete()", backup)
            restart()
            workers.append(site.start())
            assert not workers[-1]("manage('migrate')", "views.increment()", "reasons()")
            assert [each("views.increment()", "reasons()") for each in workers] == [""] * 3
            ended = workers.pop(0)
            ended.end()
            assert ended.alarms() == 0
        assert not site.once(backup)
        assert "dref.W1" not in site.once("manage('dref', 'doctor')")
