"""What each release has stored is read whole after the upgrade, and its migrations stay as they are."""

import json
import re

import pytest

from tests.releases.stores import DATA, KINDS, RELEASES, WITH_PACKAGE, Shop, migration_checksums, served, unpack
from tests.support.children import ROOT

WITH_BACKUPS = RELEASES[RELEASES.index("ab02b936") :]
"""These also have logs, series and limits."""
WITH_TALLY_AND_OWNER = RELEASES[RELEASES.index("4bcfc3a2") :]


@pytest.mark.parametrize("release", RELEASES)
@pytest.mark.parametrize("kind", KINDS)
def test_store_is_read_whole_and_work_goes_on(release, kind, tmp_path, postgres_server):
    recorded = json.loads((unpack(release, kind, tmp_path) / "read.json").read_text())
    assert (recorded["counter with stripes"], recorded["fencing token rises"]) == ("160", "True")
    with served(kind, tmp_path, postgres_server.url) as (backend, database), Shop(tmp_path, backend, database) as shop:
        shop.ask("manage", "migrate")
        shop.ask("manage", "makemigrations", "dref_django", "--check")
        found = shop.ask("read")
        assert {label: found[label] for label in recorded} == recorded
        shop.ask("order", 1)
        assert shop.ask("count", 3) == 3
        assert shop.ask("acquire")
        if release in WITH_BACKUPS:
            assert shop.ask("consume") == [298, 299]


@pytest.mark.parametrize("release", WITH_BACKUPS)
@pytest.mark.parametrize("kind", ["raft", "redis"])
def test_backup_file_is_restored_whole(release, kind, tmp_path):
    recorded = json.loads((unpack(release, kind, tmp_path) / "read.json").read_text())
    del recorded["limit"], recorded["lock that is kept closed"]  # a backup holds no counts of limits, and no locks
    (tmp_path / "redis.json").unlink(missing_ok=True)  # the server starts empty
    with served("redis", tmp_path, None) as setting, Shop(tmp_path, *setting) as shop:
        shop.ask("manage", "dref", "restore", "shop.dref")
        found = shop.ask("read")
        assert {label: without_version(found[label]) for label in recorded} == {
            label: without_version(text) for label, text in recorded.items()
        }
        assert shop.ask("consume") == [298, 299]


@pytest.mark.parametrize("release", WITH_TALLY_AND_OWNER)
@pytest.mark.parametrize("is_set_back", [False, True])
def test_recorded_tally_tells_a_whole_store_from_one_that_was_set_back(release, is_set_back, tmp_path):
    dump = unpack(release, "redis", tmp_path) / "redis.json"
    commands = json.loads(dump.read_text())
    (tally,) = [command for command in commands if command[1:3] == ["{dref:dref.store}:tally", "i"]]
    if is_set_back:
        tally[3] = str(int(tally[3]) - 1)
        dump.write_text(json.dumps(commands))
    with served("redis", tmp_path, None) as setting, Shop(tmp_path, *setting) as shop:
        shop.ask("manage", "migrate")
        assert ("dref.W110" in shop.ask("doctor")) == is_set_back


@pytest.mark.parametrize("release", WITH_TALLY_AND_OWNER)
@pytest.mark.parametrize("kind", ["raft", "redis"])
def test_recorded_owner_is_kept_until_the_database_is_adopted(release, kind, tmp_path):
    """The shop's database lay in another folder when it was recorded."""
    unpack(release, kind, tmp_path)
    with served(kind, tmp_path, None) as setting, Shop(tmp_path, *setting) as shop:
        shop.ask("manage", "migrate")
        assert f"/{kind}/shop.sqlite3" in shop.ask("doctor")
        shop.ask("manage", "dref", "adopt", "--only")
        assert f"/{kind}/shop.sqlite3" not in shop.ask("doctor")


def without_version(text):
    """A restored value gets a new one."""
    return re.sub(r", \d{16}\)$", ")", text)


@pytest.mark.parametrize("release", RELEASES)
def test_released_migrations_are_unchanged(release):
    """A change needs a new migration: databases that have run the old one never see it."""
    recorded = json.loads((DATA / release / "migrations.json").read_text())
    today = migration_checksums(ROOT)
    assert recorded.keys() <= today.keys()
    if release != "a825627":  # 5c37b41 changed its files, which 0003_layout_2 makes up for
        assert {name: today[name] for name in recorded} == recorded


def test_only_packages_that_a_test_runs_are_kept():
    assert {path.parent.name for path in DATA.glob("*/package.tar.xz")} == set(WITH_PACKAGE)
