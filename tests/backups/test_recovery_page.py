"""An operator who follows docs/operations/lost_store.md destroys no good value. The commands come from that page."""

import json
import re
import shutil
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import pytest

from tests.backends.identity.site import command, crash, evict
from tests.fields.site import ModelSite
from tests.support.patience import PATIENCE
from tests.support.processes import ROOT, wait_until
from tests.support.servers import RedisCluster, RedisClusterNode, RedisServer

pytestmark = pytest.mark.trial

PAGE = (ROOT / "docs/operations/lost_store.md").read_text()
MODELS = """
class Item(models.Model):
    likes = DRefCounterField(mirror=True)
    stock = DRefCounterField(mirror=True)
"""
AHEAD = "the mirrored column is ahead"

# What a recovery cannot bring back, in the words of the page.
SINCE_BACKUP = "Changes since the backup"
SINCE_LOSS = "Writes since the loss"
RESTARTED = "Values that have started again"
REVERTED = "Values from an old snapshot"
LOG_PARTS = "Evicted parts of a log"
CHANGED_MIRROR = "Mirrored fields that were reverted and then changed"


class SingleServer(RedisClusterNode):
    """A server that is not in cluster mode, but whose port would allow it."""

    _command = RedisServer._command


def flush(nodes, count=None):
    for node in nodes[:count]:
        command(node, "FLUSHALL")


def revert(nodes, has_tally=True):
    """Restarts a node from its snapshot. That is reported only if the node has the store's tally."""
    crash(next(node for node in nodes if bool(command(node, "KEYS", "*tally*")) == has_tally))
    if len(nodes) > 1:
        wait_for_cluster(nodes)


def evict_some(nodes, also=()):
    evict(nodes[0], "*.[1-4][.}]*", "*orders.6}*open", "*orders.8}*consumer:*", "{dref:}names", *also)


def switch_to_cluster_mode(nodes):
    (node,) = nodes
    command(node, "SAVE")
    node.extra += ["--cluster-enabled", "yes"]
    crash(node)
    claimed = {slot for first, last, *_ in command(node, "CLUSTER", "SLOTS") for slot in range(first, last + 1)}
    command(node, "CLUSTER", "ADDSLOTS", *set(range(RedisCluster.SLOTS)) - claimed)
    wait_for_cluster(nodes)


def wait_for_cluster(nodes):
    def is_ok():
        return all(b"cluster_state:ok" in command(node, "CLUSTER", "INFO") for node in nodes)

    wait_until(is_ok, "the cluster", PATIENCE)


class Situation(NamedTuple):
    shards: int
    cause: Callable
    on_page: str
    """The words by which the operator recognises the situation on the page."""
    in_hint: str | None
    """The same for the hint of `dref doctor`, or None if the loss is not reported."""
    gone: set[str]


ROLLED_BACK = {SINCE_BACKUP, SINCE_LOSS}
FILLED = {*ROLLED_BACK, RESTARTED}
OLD_SHARD = {SINCE_BACKUP, RESTARTED, REVERTED, CHANGED_MIRROR}
SITUATIONS = {
    "flush": Situation(1, flush, "all values were lost", "lost all its values", ROLLED_BACK),
    "old snapshot": Situation(1, revert, "A single server", "before your backup", {*ROLLED_BACK, CHANGED_MIRROR}),
    "evictions": Situation(1, evict_some, "Redis is full", "Then run", {*FILLED, LOG_PARTS}),
    "evicted id": Situation(1, partial(evict_some, also=["*store*"]), "is full", "Then run", {*FILLED, LOG_PARTS}),
    "lost shard": Situation(3, partial(flush, count=1), "Only some shards", "only some shards", FILLED),
    "old shard": Situation(3, revert, "A shard of", "a shard has gone back", OLD_SHARD),
    "unreported old shard": Situation(3, partial(revert, has_tally=False), "A shard of", None, OLD_SHARD),
    "lost cluster": Situation(3, flush, "all values were lost", "all shards", ROLLED_BACK),
    "cluster mode": Situation(1, switch_to_cluster_mode, "to cluster mode", "to cluster mode", set()),
}


def commands_in(text):
    return re.findall(r"`(?:manage\.py dref |(?=cp ))([^`]+)`", text)


def row_for(said, words):
    """Returns the commands of the first row that has a message in `said` and `words` in its situation, or None."""
    for message, more, situation, commands in re.findall(r'^\| "(.+?)"(.*)\|(.+)\|(.+)\|$', PAGE, re.MULTILINE):
        if (message in said or "or none" in more) and words in situation:
            return re.findall(r"`([^`]+)`", commands)
    return None


def steps_for(said, words):
    """Returns the commands of the numbered steps. Those of the table replace their restore, if a row fits."""
    commands = []
    for step in re.findall(r"^\d\. .*(?:\n   .*)*", PAGE, re.MULTILINE):
        if "restore FILE" not in step or words in step:
            commands += commands_in(step)
            continue
        row = row_for(said, words)
        assert row is not None, f"the page has no advice for {words!r}"
        above_table = PAGE.partition("## What to do")[2].partition("|")[0]
        commands += commands_in(above_table) + row
    return commands


class Shop(ModelSite):
    def __init__(self, folder, nodes):
        super().__init__(folder, nodes[0].url)
        self.models(MODELS)
        self.settings["DREF_BACKENDS"]["default"]["KEY_PREFIX"] = "dref"  # it decides which shard has a value
        self.options = self.settings["DREF_BACKENDS"]["default"]["OPTIONS"]
        self.options["CLUSTER"] = len(nodes) > 1

    def call(self, *lines):
        """Runs the lines in a new process, and returns the value of the last."""
        start = "import json, pathlib\nfrom tests.backups.busy_shop import *"
        end = f"pathlib.Path('result').write_text(json.dumps({lines[-1]}))"
        self.run("\n".join([start, *lines[:-1], end]))
        return json.loads((self.folder / "result").read_text())

    def work(self, *lines):
        """Runs the lines, updates the mirrored columns and the store's tally, and returns all values."""
        return self.call(*lines, "manage('dref mirror --once')", "manage('dref status')", "values()")

    def dref(self, line):
        said = self.call(f"manage({'dref ' + line!r})")
        print(f"$ dref {line}\n{said}")  # pytest shows it after a failure
        return said

    def follow(self, commands):
        for line in commands:
            program, *arguments = line.split()
            if program == "cp":
                shutil.copy(*(self.folder / name for name in arguments))
            elif program == "backup":
                assert " saved in " in self.dref(line)
            elif program != "doctor":  # the test runs it wherever the operator reads its output
                assert "FAILED" not in self.dref(line)


def settle_columns(shop, said, survivors):
    """Follows "Choosing between a column and its ref", as an operator who recognises the refs that have survived."""
    (dry_run,) = re.findall(r"^\$ manage\.py dref (.* --dry-run)$", PAGE, re.MULTILINE)
    lines = re.findall(r"shop\.Item\.(\w+), row (\d+) .*: (\S+) -> \d+(.*)", shop.dref(dry_run))
    right = {}
    for field, row, value, remark in lines:
        name = f"shop.item.{row}.{field}"
        if name in survivors and "discards newer changes" in remark:
            right[name] = value
    if len(right) == len(lines):
        shop.follow(row_for(said, "The refs have the right values"))
    else:
        shop.follow(row_for(said, "The columns have the right values"))
        shop.work(*(f"manage('dref set {name} {value}')" for name, value in right.items()))


class History(NamedTuple):
    """One value in the snapshot and the backup, before and after the loss, after the next write, and in the end."""

    old: object
    saved: object
    before: object
    left: object
    written: object
    end: object


def gone_from(name, value):
    """Returns what a value that was lost still lacks after the recovery."""
    is_mirrored = name.startswith("shop.item.")
    is_changed = value.written != value.left
    discarded = {SINCE_LOSS} if is_changed else set()
    if value.end == value.before:
        return discarded
    if is_mirrored:
        if value.left == value.old and is_changed and value.end == value.written:
            return {CHANGED_MIRROR}
    elif value.end == value.saved:
        return {SINCE_BACKUP, *discarded}
    elif value.end == value.written:
        if not value.left and is_changed:
            return {RESTARTED}
        if value.left and value.left == value.old:
            return {REVERTED}
        if value.left and name.startswith("orders."):
            return {LOG_PARTS}
    return {f"{name}: {value}"}


@pytest.fixture
def nodes(situation):
    if situation.shards == 1:
        with SingleServer(appendonly=False) as server:
            yield [server]
    else:
        with RedisCluster(situation.shards) as cluster:
            yield cluster.nodes


@pytest.mark.parametrize("situation", SITUATIONS.values(), ids=SITUATIONS)
def test_following_the_page_destroys_no_good_value(tmp_path, nodes, situation):
    shop = Shop(tmp_path, nodes)
    consume = "manage('dref consume --drain')"
    old = shop.work("manage('makemigrations shop')", "manage('migrate')", "open_shop()", "trade(10, NUMBERS[:8])")
    for node in nodes:
        command(node, "SAVE")
    saved = shop.work("pause_schedules()", "trade(20)", consume, "trade(30)", "manage('dref backup FILE')")
    good_backup = (tmp_path / "FILE").read_bytes()
    before = shop.work("trade(40)", consume)
    assert all(saved.values())

    situation.cause(nodes)
    shop.options["CLUSTER"] |= situation.cause is switch_to_cluster_mode
    left = shop.call("values()")
    written = shop.work("trade(1, NUMBERS[::2])")
    survivors = {name for name in before if left[name] == before[name]}

    diagnosis = shop.dref("doctor")
    assert ("dref.W110" in diagnosis) == bool(situation.in_hint)
    steps = steps_for(diagnosis, situation.on_page)
    command(nodes[0], "CONFIG", "SET", "maxmemory-policy", "noeviction")
    shop.follow(steps)
    said = shop.dref("doctor")
    if AHEAD in said:
        settle_columns(shop, said, survivors)
        said = shop.dref("doctor")
    end = shop.work()

    assert {name: end[name] for name in survivors} == {name: written[name] for name in survivors}
    gone = set()
    for name in before.keys() - survivors:
        gone |= gone_from(name, History(old[name], saved[name], before[name], left[name], written[name], end[name]))
    assert gone == situation.gone, sorted(gone)
    assert not re.search(r"dref\.W110|dref\.W132", said)
    assert "FAILED" not in shop.dref("backup FILE")
    assert good_backup in [file.read_bytes() for file in tmp_path.iterdir() if file.is_file()]

    if situation.in_hint:
        advice = [sentence for sentence in diagnosis.split(". ") if situation.in_hint in sentence]
        assert advice, "the hint does not name this situation"
        assert commands_in(advice[0]) == [line for line in steps if line.startswith("restore")]


def test_page_lists_what_does_not_come_back():
    listed = re.findall(r"^- \*\*(.+?)\*\*", PAGE, re.MULTILINE)
    assert set(listed) == {each for situation in SITUATIONS.values() for each in situation.gone}
