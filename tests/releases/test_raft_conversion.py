"""The conversion of a node's file from 0.1.0 (a825627)."""

import json
import os
import sqlite3
import struct
from contextlib import ExitStack, closing
from zlib import crc32

import msgpack
import pytest

from dref_django.backends import Params
from dref_django.backends.raft.core.messages import EntryKind
from dref_django.backends.raft.disk.storage import Storage, StorageError
from dref_django.backends.raft.encoding import encode_commands
from dref_django.backends.raft.node.state_machine import StateMachine
from dref_django.backends.raft.options import DEFAULT_CLUSTER, read_options
from dref_django.core.commands import Add, Read
from tests.releases.stores import Shop, raft_setting, unpack
from tests.support.children import Conversation
from tests.support.forked import Python
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import free_port

pytestmark = pytest.mark.trial

FILE, KEPT = "node.sqlite3", "node.sqlite3.a825627"

KILLED_AT_EACH_LINE = """
import itertools, os, shutil, signal, sys
from dref_django.backends.raft.disk.storage import Storage

def trace(frame, event, _):
    if frame.f_code.co_name in ("converting", "_copy"):
        seen.add(frame.f_lineno)
        if len(seen) > lines:
            os.kill(os.getpid(), signal.SIGKILL)
        return trace

node, seen = os.environ["NODE"], set()
for lines in itertools.count(1):
    copy = shutil.copytree(node, f"{node}-{lines}")
    if not (child := os.fork()):
        sys.settrace(trace)
        Storage.open(f"{copy}/node.sqlite3", os.environ["CLUSTER"])
        os._exit(0)
    print(f'["ended", {lines}, {os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])}]', flush=True)
    sys.stdin.readline()
    shutil.rmtree(copy)
"""


@pytest.fixture
def node(tmp_path):
    return unpack("a825627", "raft-snapshot", tmp_path) / "node"


@pytest.fixture(scope="module")
def old_package(tmp_path_factory):
    return unpack("a825627", "package", tmp_path_factory.mktemp("release"))


def opened(node):
    with closing(Storage.open(node / FILE, DEFAULT_CLUSTER)) as storage:
        return storage.node_id, storage.hard_state, storage.snapshot(), storage.entries()


def sql(path, statement, *parameters):
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        return connection.execute(statement, parameters).fetchall()


def rows(path):
    return [sql(path, f"SELECT * FROM {table}") for table in ("state", "log", "snapshot")]  # noqa: S608


def test_file_is_converted_once_and_its_release_reads_the_kept_one(node, old_package, caplog):
    assert opened(node) == opened(node)
    assert caplog.text.count("the old file is kept") == 1
    assert (node / KEPT).stat().st_mode & 0o077 == 0
    (node / KEPT).replace(node / FILE)
    with Shop(node.parent, raft_setting(node.parent), tree=old_package) as shop:
        assert shop.ask("read") == json.loads((node.parent / "read.json").read_text())


def test_kill_at_any_line_loses_nothing(node, tmp_path):
    undisturbed = unpack("a825627", "raft-snapshot", tmp_path / "undisturbed") / "node"
    expected = opened(undisturbed), rows(undisturbed / KEPT)
    rows(node / FILE)  # empties the write-ahead log, whose check would take most of each round
    (node / f"{FILE}-wal").touch()
    env = {**os.environ, "NODE": str(node), "CLUSTER": DEFAULT_CLUSTER}
    with Conversation(Python(KILLED_AT_EACH_LINE, env=env)) as killer:
        code = -1
        while code < 0:
            lines, code = killer.hears("ended")
            copy = tmp_path / f"node-{lines}"
            assert (opened(copy), rows(copy / KEPT)) == expected
            assert {path.name for path in copy.glob(f"{FILE}*")} == {FILE, KEPT}
            killer.tell("next")
    assert code == 0
    assert lines > 15


@pytest.mark.parametrize(
    "damage",
    [
        "UPDATE meta SET value = x'00' WHERE key = 'node_id'",
        "UPDATE state SET term = term + 1",
        "UPDATE log SET data = x'c0' WHERE position = (SELECT max(position) FROM log)",
        "UPDATE log SET term = 'text'",
        "DELETE FROM log WHERE position = (SELECT max(position) FROM log)",
        "UPDATE snapshot SET data = substr(data, 2)",
    ],
)
def test_damage_is_refused_and_gets_no_new_checksum(node, damage):
    sql(node / FILE, damage)
    before = rows(node / FILE)
    (node / f"{FILE}-wal").touch()
    with pytest.raises(StorageError, match=r"was changed|the log ends"):
        opened(node)
    assert rows(node / FILE) == before
    assert not list(node.glob(f"{KEPT}*"))


def test_copy_without_its_write_ahead_log_is_refused(node):
    (node / f"{FILE}-wal").unlink()
    for _ in range(2):
        with pytest.raises(StorageError, match="write-ahead log is missing"):
            opened(node)


def test_batch_that_the_old_release_logged_and_refused_changes_nothing(tmp_path):
    node = unpack("a825627", "raft", tmp_path) / "node"
    log = sql(node / FILE, "SELECT position, term, data FROM log WHERE kind = 1 ORDER BY position DESC")
    index, term, (_, now, (session, number, *_), *_) = next(
        (index, term, entry) for index, term, data in log if (entry := msgpack.unpackb(data))[0] == 0
    )
    invalid = session, number, 0, None, encode_commands([Add("visits", 100), Add("visits", 100)])
    valid = session, number + 1, 0, None, encode_commands([Add("visits", 1)])
    data = msgpack.packb((0, now, invalid, valid))
    checksum = crc32(struct.pack(">QQB", index, term, 1) + data)
    sql(node / FILE, "UPDATE log SET data = ?, checksum = ? WHERE position = ?", data, checksum, index)
    machine = StateMachine()
    for entry in opened(node)[-1]:
        if entry.kind is EntryKind.COMMAND:
            machine.apply(entry.index, entry.data)
    assert machine.query("dref", [Read("visits")], machine.now)[0].data == 42


def test_folder_that_the_old_release_made_of_a_tilde_stays_in_use(tmp_path, settings, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    settings.BASE_DIR = tmp_path
    params = Params(options={"DATA_DIR": "~/node"})
    for folder in ("~", "home"):  # 0.1.0 (5c37b41) has used the second
        unpack("a825627", "raft", tmp_path / folder)
        assert read_options(params, {}).data_dir == tmp_path / folder / "node"


def test_cluster_is_upgraded_and_a_forgotten_node_is_refused_until_then(tmp_path, old_package):
    ports = [free_port() for _ in range(3)]

    def start(port, **tree):
        setting = raft_setting(tmp_path / str(port), PORT=port, NODES=[f"127.0.0.1:{each}" for each in ports])
        shop = stack.enter_context(Shop(tmp_path, setting, **tree))
        shop.begin("join")
        return shop

    with ExitStack() as stack:
        old = [start(port, tree=old_package) for port in ports]
        for shop in old:
            shop.answer()
        old[0].ask("snapshot_every", 20)
        assert [shop.ask("count", 10) for shop in old] == [10, 20, 30]
        old[0].kill()
        old[1].kill()
        new = [start(port) for port in ports[:2]]
        for shop in new:
            shop.answer()
        assert [shop.ask("count", 10) for shop in new] == [40, 50]
        wait_until(lambda: "version" in new[0].ask("refusals"), "the old node to be refused", PATIENCE)
        old[2].kill()
        last = start(ports[2])
        last.answer()
        new[0].kill()
        assert last.ask("count", 10) == 60
