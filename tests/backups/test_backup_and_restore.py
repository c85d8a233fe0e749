"""`dref backup` and `dref restore`."""

import asyncio
import hashlib
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from queue import SimpleQueue

import msgpack
import pytest
import redis

from dref_django import Counter, DRef, Flag, lock
from dref_django.backends import Params
from dref_django.backends.identity import store_id
from dref_django.backends.memory import MemoryBackend
from dref_django.core.clock import Clock
from dref_django.core.commands import INT_MIN, Delete, Read, Write
from dref_django.core.names import grouped
from dref_django.exceptions import Unavailable
from dref_django.management.dref.console import transfer
from dref_django.monitoring import health
from dref_django.schedules import records, states
from dref_django.schedules.declared import schedule
from dref_django.testing import ManualClock
from tests.backups.conftest import stored
from tests.live.client import Client
from tests.management.conftest import dref
from tests.support.kinds import KINDS, installed
from tests.support.patience import PATIENCE
from tests.support.servers import RedisServer

NUMBERS = {f"n{number:02}": number for number in range(12)}


def fill(backend, values=NUMBERS):
    for name, data in values.items():
        backend.execute([Write(name, data)])
    return backend


def done(*arguments):
    outcome = dref(*arguments)
    assert outcome.code == 0, outcome.err
    return outcome.out


@pytest.fixture
def saved(new_store, file):
    fill(new_store())
    done("backup", file)
    return file


@pytest.fixture
def midway(monkeypatch):
    """Calls a function once, when six entries are saved or restored."""
    actions = []

    def progress(what, count):
        if actions and what in ("saved", "restored") and count >= 6:
            actions.pop()()

    monkeypatch.setattr(transfer, "progress_printer", lambda write: progress)
    return actions.append


def terminate():
    signal.raise_signal(signal.SIGTERM)


def lose_the_server():
    raise Unavailable("The server is gone. Nothing was changed.")


def fill_the_disk():
    raise OSError(28, "No space left on device")


# --- what comes along ---


@pytest.mark.parametrize(("source", "target"), [*((a, b) for a in KINDS for b in KINDS), ("cluster", "cluster")])
def test_everything_comes_along_from_any_back_end_into_any_other(source, target, new_store, file):
    old = fill(new_store(source), NUMBERS | {"least": INT_MIN, "{ü%} \U0001f600": b"", "large": bytes(100_000)})
    flag, token = Flag("maintenance", history=5, group="site"), DRef("token", default="")
    flag.set(True)
    token.set("abc", ttl=3600)
    Flag("beta").roll_out(percent=100)
    with lock("report") as before:
        assert done("backup", file).startswith("21 saved")
    new = new_store(target)
    assert done("restore", file) == "21 restored, 0 expired since, 0 deleted\n"
    assert stored(new) == stored(old)
    assert [record.new for record in flag.history()] == [True]
    assert dref("rollout", "beta", "--json").out.count("100") == 1
    (was,), (now,) = old.execute([Read("token")]), new.execute([Read("token")])
    assert 3000e6 < now.left <= 3700e6
    assert now.version > was.version
    with lock("report", timeout=0) as after:
        assert after.token > before.token
    assert store_id.lineage(new)[1:] == store_id.lineage(old)


@pytest.mark.usefixtures("own_schedules")
def test_schedule_stays_paused_and_schedulers_are_told(new_store, file):
    schedule(every=60, name="report")(lambda: None)
    new_store()
    records.pause("report", "ann")
    done("backup", file)
    new_store()
    records.run_now("report", "bob")
    done("restore", file)
    assert records.statuses()[0].state.paused_by == "ann"
    assert states.interventions("default").get() == 2


def test_time_to_live_runs_on_in_the_file(new_store, file):
    clock = ManualClock()
    backend = new_store(clock=clock)
    Counter("short").set(1, ttl=60)
    Counter("long").set(1, ttl=7200)
    done("backup", file)
    clock.advance(3600)
    Counter("short").set(2)
    assert done("restore", file, "--replace") == "1 restored, 1 expired since, 1 deleted\n"
    assert stored(backend) == {"long": 1}
    assert 3000e6 < backend.execute([Read("long")])[0].left <= 3600e6


@pytest.mark.parametrize("kind", [*KINDS, "cluster"])
def test_replace_deletes_later_refs_and_watchers_follow(kind, new_store, file, request):
    backend = fill(new_store(kind))
    done("backup", file)
    leader = grouped("beat", "dref.election")
    fill(backend, {"a": 1, "n03": 99, "n03x": 1, "z": 1, leader: b"ours"})
    before, refused = stored(backend), dref("restore", file)
    assert (refused.code, "--replace" in refused.err, stored(backend)) == (2, True, before)
    seen, counters = SimpleQueue(), [Counter("n03"), Counter("z")]
    assert [counter.peek() for counter in counters] == [99, 1]
    for counter in counters:
        request.addfinalizer(counter.on_change(lambda change: seen.put(change.value)).close)
    with lock("report") as held:
        assert done("restore", file, "--replace") == "12 restored, 0 expired since, 3 deleted\n"
        held.check()
    assert stored(backend) == NUMBERS
    assert backend.execute([Read(leader)])[0].data == b"ours"
    awaited = {3, 0}
    while awaited:
        awaited.discard(seen.get(timeout=PATIENCE))


@pytest.mark.usefixtures("saved")
async def test_open_page_follows(file, settings, django_db_blocker):
    settings.DREF_POLICY = "tests.live.client.OnlyTest"
    views = Counter("test.views")
    await views.aset(41)
    await asyncio.to_thread(done, "backup", file)
    await views.aset(99)
    with django_db_blocker.unblock():
        async with Client() as page:
            await page.expect("hello")
            await page.watch(views.name)
            assert await page.value(views.name) == 99
            await asyncio.to_thread(done, "restore", file, "--replace")
            await page.until(views.name, 41)


def test_records_of_fields_are_no_refs_and_the_owner_stays(new_store, file):
    owner, other = grouped("owner/", "dref.fields"), grouped("renames", "dref.fields")
    old = fill(new_store(), {owner: b'"old"', other: b'"old"'})
    assert dref("backup", file).code == 1
    fill(old)
    done("backup", file)
    new = fill(new_store(codec="json"), {owner: b'"new"', other: b'"new"'})
    done("restore", file)
    assert [reply.data for reply in new.execute([Read(owner), Read(other)])] == [b'"new"', b'"old"']


def test_own_back_end_class_is_read_through_its_send(new_store, file):
    class Negating(MemoryBackend):
        def send(self, commands, now, timeout):
            commands = [replace(each, data=-each.data) if is_ours(each) else each for each in commands]
            return [
                reply._replace(page=tuple(row._replace(data=-row.data) if is_ours(row) else row for row in reply.page))
                for reply in super().send(commands, now, timeout)
            ]

    def is_ours(each):
        return getattr(each, "name", "") in NUMBERS and getattr(each, "data", None)

    with installed(fill(Negating(Params()))):
        assert "page by page" in done("backup", file)
    for target in (new_store(), Negating(Params())):
        with installed(target):
            done("restore", file)
            assert stored(target) == NUMBERS


def test_full_redis_can_be_saved(new_store, file):
    with RedisServer(appendonly=False) as server, redis.from_url(server.url) as client:
        fill(new_store("redis", options={"URL": server.url}))
        client.config_set("maxmemory", 1)
        assert done("backup", file).startswith("12 saved")


def test_backup_runs_in_a_thread_and_shows_progress(saved, monkeypatch):
    monkeypatch.setattr("dref_django.core.progress.INTERVAL", 0)
    with ThreadPoolExecutor() as pool:
        outcome = pool.submit(dref, "backup", saved).result()
    assert outcome.code == 0
    assert "7 saved ..." in outcome.err


# --- a good file stays ---


@pytest.mark.parametrize("trouble", [terminate, lose_the_server, fill_the_disk])
def test_interrupted_backup_leaves_the_earlier_file(trouble, saved, midway):
    good = saved.read_bytes()
    midway(trouble)
    assert dref("backup", saved).code
    assert [each.read_bytes() for each in saved.parent.iterdir()] == [good]


def test_store_that_is_emptied_meanwhile_is_not_saved(new_store, file, midway):
    backend = fill(new_store("redis"))
    midway(lambda: backend.execute([Delete(name) for name in (*NUMBERS, store_id.ID)]))
    assert "emptied" in dref("backup", file).err
    assert not file.exists()


def test_empty_store_is_saved_only_on_request(saved, new_store):
    good = saved.read_bytes()
    new_store()
    assert (dref("backup", saved).code, saved.read_bytes()) == (1, good)
    done("backup", saved, "--allow-empty")
    assert done("restore", saved).startswith("0 restored")


def test_backup_replaces_no_other_kind_of_file(saved):
    saved.write_text("SQLite format 3")
    for path in (saved, saved.parent, saved.parent / "missing" / "file"):
        assert dref("backup", path).code == 2
    assert saved.read_text() == "SQLite format 3"


# --- refusals ---


def by_the_docs(*entries, first=b"dref_django backup 1\n", count=None):
    header = {"time": 1, "alias": "default", "codec": "msgpack", "one_moment": True, "stores": [], "later": 1}
    footer = {"entries": len(entries) if count is None else count, "highest": 1}
    body = first + b"".join(map(msgpack.packb, (header, *entries, footer)))
    return body + hashlib.sha256(body).digest()


def test_format_1_is_read(new_store, file):
    file.write_bytes(by_the_docs(["a", 41, None], ["b", b"\xc3", None], ["c", 1, 2]))
    backend = new_store()
    assert "intact: 3 saved" in done("restore", file, "--check")
    assert stored(backend) == {}
    done("restore", file)
    assert stored(backend) == {"a": 41, "b": b"\xc3"}


def test_local_entries_of_a_file_are_not_restored(new_store, file):
    leader = grouped("beat", "dref.election")
    file.write_bytes(by_the_docs([leader, 1, None]))
    backend = fill(new_store(), {leader: 2})
    done("restore", file)
    assert backend.execute([Read(leader)])[0].data == 2


def test_bad_files_are_refused_before_anything_changes(saved, new_store):
    good, backend = saved.read_bytes(), fill(new_store(), {"mine": 1})
    places = range(20, len(good), 29)
    bad = {
        "not made by": [b"", b'[{"model": "auth.user"}]'],
        "checksum": [
            good + b"\n",
            *(good[:at] for at in places),
            *(good[:at] + bytes([good[at] ^ 1]) + good[at + 1 :] for at in places),
        ],
        "Upgrade": [by_the_docs(first=b"dref_django backup 2\n")],
        "not a valid": [
            by_the_docs(["b", 1, None], ["a", 1, None]),
            by_the_docs(["a", "text", None]),
            by_the_docs(["a", 2**63, None]),
            by_the_docs(["a", 1, None], count=2),
        ],
    }
    for reason, files in bad.items():
        for content in files:
            saved.write_bytes(content)
            outcome = dref("restore", saved, "--replace")
            assert outcome.code == 2
            assert reason in outcome.err
    assert dref("restore", saved.with_name("missing"), "--replace").code == 2
    assert stored(backend) == {"mine": 1}


def test_another_codec_is_refused(new_store, file):
    fill(new_store())
    Flag("zebra").set(True)
    done("backup", file)
    backend = new_store(codec="json")
    assert "CODEC 'msgpack'" in dref("restore", file).err
    assert stored(backend) == {}
    new_store(codec="dref_django.core.codecs.MsgpackCodec")
    done("restore", file)


# --- an interrupted restore ---


@pytest.mark.parametrize("trouble", [terminate, lose_the_server])
def test_interrupted_restore_is_reported_until_it_is_repeated(trouble, saved, new_store, midway):
    backend = new_store("redis")
    midway(trouble)
    outcome = dref("restore", saved)
    assert outcome.code == 70
    assert "Nothing was changed" not in outcome.err
    assert len(stored(backend)) == 6
    assert health.check(timeout=PATIENCE).state is health.State.DEGRADED
    assert "dref.W135" in dref("doctor").out
    assert "interrupted" in dref("backup", saved).err
    done("restore", saved)
    assert stored(backend) == NUMBERS
    assert not health.check(timeout=PATIENCE).reasons


@pytest.mark.parametrize(
    ("first", "second", "code", "left"),
    [
        ("", "", 0, 1),
        ("", "--missing", 2, 1),
        ("--replace", "", 0, None),
        ("--missing", "", 2, 1),
        ("--missing", "--missing", 0, 1),
    ],
)
def test_interrupted_restore_continues_only_in_its_own_mode(first, second, code, left, saved, new_store, midway):
    backend = new_store()
    midway(lose_the_server)
    assert dref("restore", saved, *first.split()).code == 70
    fill(backend, {"later": 1})
    assert dref("restore", saved, *second.split()).code == code
    assert stored(backend).get("later") == left


def test_second_restore_stops_the_first(saved, new_store, midway):
    other, backend = saved.with_name("other"), new_store()
    other.write_bytes(by_the_docs(["a", 1, None]))

    def restore_the_other():
        assert dref("restore", other).code == 2
        done("restore", other, "--replace")

    midway(restore_the_other)
    assert "Another restore" in dref("restore", saved).err
    assert stored(backend) == {"a": 1}


# --- clocks ---


class Ahead(Clock):
    def __init__(self, seconds):
        self.seconds = seconds

    def now(self):
        return int((time.time() + self.seconds) * 1e6)


@pytest.mark.parametrize("kind", KINDS)
def test_versions_and_tokens_rise_where_the_clock_is_behind(kind, new_store, file):
    new = new_store(kind)
    stored(new)  # starts the server's connection before the clocks matter
    old = fill(new_store(clock=Ahead(0.7)))
    with lock("report") as before:
        pass
    done("backup", file)
    with installed(new):
        done("restore", file)
        assert new.execute([Read("n00")])[0].version > old.execute([Read("n00")])[0].version
        with lock("report") as after:
            assert after.token > before.token


def test_clock_that_is_far_behind_needs_a_decision(new_store, file):
    new_store(clock=Ahead(86400))
    Counter("visits").set(1, ttl=3600)
    done("backup", file)
    backend = new_store()
    assert "--ignore-clock" in dref("restore", file).err
    assert stored(backend) == {}
    assert "fenced rows" in dref("restore", file, "--ignore-clock").err
    assert 0 < backend.execute([Read("visits")])[0].left <= 3600e6
