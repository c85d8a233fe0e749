"""The listener: what it hears, what it costs on the wire, and how it comes back."""

import asyncio
import re
import threading

import psycopg
import pytest
from django.db import connections

from dref_django.backends.postgres import PostgresBackend, background, listener
from dref_django.backends.postgres.channels import PAYLOAD_LIMIT, Channels, parse
from dref_django.core import event_loop
from dref_django.core.commands import Acquire, Add, Delete, Expire, Notice, Patch, Read, Release, Splice, Wake, Write
from dref_django.core.store.splices import make_splice
from tests.backends.postgres.conftest import OP, Database, MakeBackend
from tests.backends.sleeping import sleep_while_listening
from tests.support.listening import Listening, Recorder, until
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.proxy import TcpProxy

END_LISTENERS = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE query ~ '^(LISTEN|NOTIFY) dref'"
FRIEND = Channels("friend")
ORIGIN = "kZH/"  # [[-1]]


async def test_hears_what_is_watched_and_nothing_else(make_backend: MakeBackend) -> None:
    backend, writer = make_backend(), make_backend()
    async with Listening(backend) as listening:
        await listening.feed.subscribe(["n"], ["shop."])
        version = writer.execute([Write("shop.a", b"x", op=OP)])[0].version
        writer.execute([Write("other", b"x", op=OP)])
        last = writer.execute([Add("n", 1, op=OP)])[0].version
        await until(lambda: len(listening.heard.notices) >= 2)
        assert sorted(listening.heard.notices) == [
            Notice("n", last, 0, Patch.FULL, 1),
            Notice("shop.a", version, 0, Patch.FULL, b"x"),
        ]
        await listening.feed.unsubscribe(["n"], [])
        writer.execute([Add("n", 1, op=OP)])
        gone = writer.execute([Delete("shop.a", op=OP)])[0].version
        await until(lambda: len(listening.heard.notices) >= 3)
        assert listening.heard.notices[2:] == [Notice("shop.a", gone, version, Patch.GONE)]


async def test_closing_the_backend_logs_no_outage(backend: PostgresBackend, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "dref_django")
    await backend.aexecute([Acquire("lock:a", f"{backend.node_id()}/1", 20_000_000)])
    task = backend.listener._task
    backend.close()
    await until(task.done)
    assert "is down" not in caplog.text


class TestRareWrites:
    @pytest.fixture
    def posted(self, backend: PostgresBackend, monkeypatch: pytest.MonkeyPatch) -> list[Notice]:
        """What is left to the background thread, which never gets it."""
        posted: list[Notice] = []
        monkeypatch.setattr(backend.background, "post", posted.extend)
        monkeypatch.setattr(backend.background, "is_idle", lambda: not posted)
        monkeypatch.setattr("dref_django.backends.postgres.backend.QUIET", 0)
        backend.execute([Read("flag")])  # it learns its schema
        return posted

    @pytest.mark.parametrize(("data", "ttl"), [(0, None), (-(2**63), 10**9), (b"", None), (b"x" * 2000, 10**9)])
    async def test_announce_themselves(self, backend, posted, data, ttl) -> None:
        name = "😀" * 200
        async with Listening(backend) as listening:
            await listening.feed.subscribe([name], [])
            base = backend.execute([Write(name, b"first", op=OP)])[0].version
            version = backend.execute([Write(name, data, ttl=ttl, op=OP[::-1])])[0].version
            await until(lambda: len(listening.heard.notices) == 2)
            assert listening.heard.notices[1] == Notice(name, version, base, Patch.FULL, data, None, ttl)
        assert posted == []

    @pytest.mark.parametrize(("amount", "ttl"), [(1, None), (-(2**63), 10**9)])
    async def test_include_increments(self, backend, posted, amount, ttl) -> None:
        async with Listening(backend) as listening:
            await listening.feed.subscribe(["n"], [])
            base = backend.execute([Write("n", 5, ttl=ttl, op=OP)])[0].version
            (reply,) = backend.execute([Add("n", amount, op=OP[::-1])])
            assert posted == []
            await until(lambda: len(listening.heard.notices) == 2)
            assert listening.heard.notices[1] == Notice(
                "n", reply.version, base, Patch.FULL, 5 + amount, None, reply.left
            )

    def test_do_not_wait_for_another_that_does(self, backend, posted, database) -> None:
        with psycopg.connect(database.url) as other:
            other.execute("SELECT pg_advisory_xact_lock(hashtextextended('dref_announce', 0))")
            backend.execute([Write("flag", 1, op=OP)])
        assert [notice.data for notice in posted] == [1]

    def test_do_not_notify_when_the_queue_is_full(self, backend, posted, database, monkeypatch) -> None:
        """That would fail the write. Before PostgreSQL 17 the queue always holds 8 GB, so here it only seems full."""
        database.sql("CREATE SCHEMA crowded")
        database.sql("CREATE FUNCTION crowded.pg_notification_queue_usage() RETURNS float8 RETURN 1")
        backend.close()
        path = {"options": "-c search_path=public,crowded,pg_catalog"}
        monkeypatch.setitem(connections.settings[database.alias], "OPTIONS", path)
        backend.execute([Write("flag", 1, op=OP)])
        database.sql("DROP SCHEMA crowded CASCADE")
        assert [notice.data for notice in posted] == [1]

    async def test_overtake_no_earlier_notice(self, backend, monkeypatch) -> None:
        monkeypatch.setattr("dref_django.backends.postgres.backend.QUIET", 0)
        async with Listening(backend) as listening:
            await listening.feed.subscribe(["n"], [])
            monkeypatch.setattr(backend.background, "wake", lambda: None)
            monkeypatch.setattr(backend.pool, "_request_maintenance", lambda: None)
            backend.execute([Write("n", 1, expect=0, op=OP)])
            backend.execute([Write("n", 2, op=OP[::-1])])
            assert backend.background.flush(PATIENCE)
            await until(lambda: len(listening.heard.notices) == 2)
            assert [notice.data for notice in listening.heard.notices] == [1, 2]

    def test_are_those_of_a_quiet_row(self, make_backend, backend, posted, monkeypatch) -> None:
        make_backend().execute([Write("flag", 1, op=OP)])
        monkeypatch.setattr("dref_django.backends.postgres.backend.QUIET", FOR_EVER)
        backend._written_at = -2 * FOR_EVER
        backend.execute([Write("flag", 2, op=OP[::-1])])
        assert [notice.data for notice in posted] == [2]


async def test_release_wakes_the_waiter_of_this_process_only(make_backend: MakeBackend) -> None:
    backend, other = make_backend(), make_backend()
    waiter = f"{backend.node_id()}/1"
    async with Listening(backend) as listening, Listening(other) as elsewhere:
        token = other.execute([Acquire("lock", "holder", 10**7)])[0].token
        backend.execute([Acquire("lock", waiter, 10**7, wait=10**7)])
        other.execute([Release("lock", "holder", token)])
        await until(lambda: bool(listening.heard.wakes))
        assert listening.heard.wakes == [Wake("lock", waiter)]
        assert elsewhere.heard.wakes == []


async def test_ended_listener_comes_back_and_hears_again(make_backend: MakeBackend, database: Database) -> None:
    backend = make_backend()
    async with Listening(backend) as listening:
        await listening.feed.subscribe(["n"], [])
        database.sql(END_LISTENERS)
        await listening.ups(2)
        assert len(listening.heard.downs) == 1
        assert listening.heard.epochs[0] == listening.heard.epochs[1] != ""
        backend.execute([Add("n", 1, op=OP)])
        await until(lambda: [notice.data for notice in listening.heard.notices] == [1])


async def test_half_open_connection_is_found_within_the_time_limit(
    make_backend: MakeBackend, through: TcpProxy
) -> None:
    backend = make_backend(heartbeat=0.1, timeout=0.5)
    async with Listening(backend) as listening:
        through.blackhole()
        await until(lambda: bool(listening.heard.downs))
        through.heal()
        await listening.ups(2)


async def test_ping_keeps_a_quiet_connection_up(make_backend: MakeBackend, database: Database) -> None:
    """It sends no notification, which would wake every session that listens."""
    backend = make_backend(heartbeat=0.05)
    channel = backend.channels.of_node(backend.node_id())
    pings = set()

    def has_pinged() -> bool:
        pings.update(database.sql("SELECT query_start FROM pg_stat_activity WHERE query ^@ %s", f"LISTEN {channel};"))
        return len(pings) >= 4

    with psycopg.connect(database.url, autocommit=True) as other:
        other.execute(f"LISTEN {channel}".encode())
        async with Listening(backend) as listening:
            await until(has_pinged)
            assert (len(listening.heard.epochs), listening.heard.downs) == (1, [])
        database.sql("SELECT pg_notify(%s, 'first')", channel)
        assert [each.payload for each in other.notifies(timeout=PATIENCE, stop_after=1)] == ["first"]


async def test_process_that_only_takes_free_locks_listens_once_it_has_a_feed(make_backend: MakeBackend) -> None:
    backend, other = make_backend(), make_backend()
    backend.execute([Acquire("free", f"{backend.node_id()}/1", 10**7)])
    channels = event_loop.submit(backend.listener._query("SELECT count(*) FROM pg_listening_channels()"))
    assert channels.result(PATIENCE) == (0,)
    waiter = f"{backend.node_id()}/2"
    async with Listening(backend) as listening:
        other.execute([Acquire("lock", "holder", 10**9)])
        backend.execute([Acquire("lock", waiter, 10**9, wait=10**9)])
        other.execute([Release("lock", "holder")])
        await until(lambda: listening.heard.wakes == [Wake("lock", waiter)])


async def test_marker_of_the_tables_is_part_of_the_epoch(make_backend: MakeBackend, database: Database) -> None:
    async with Listening(make_backend()) as listening:
        ((marker, system),) = database.sql(
            "SELECT value, system_identifier::text FROM dref_meta, pg_control_system() WHERE key = 'marker'"
        )
        assert listening.heard.epochs[0].startswith(f"{system}-00000001-")
        assert listening.heard.epochs[0].endswith(f"-{marker}")


def test_one_changed_field_of_a_large_value_travels_in_under_300_bytes(
    backend: PostgresBackend, database: Database
) -> None:
    old = b'{"title": "a", "body": "' + b"x" * 100_000 + b'"}'
    new = old.replace(b'"a"', b'"b"')
    version = backend.execute([Write("page", old, op=OP)])[0].version
    splice = make_splice(old, new)
    assert splice is not None
    with psycopg.connect(database.url, autocommit=True) as plain:
        plain.execute(f"LISTEN {backend.channels.of_name('page')}".encode())
        changed = backend.execute([Write("page", splice, expect=version, op=b"87654321")])[0].version
        wanted = Notice("page", changed, version, Patch.SPLICE, None, splice)
        payload = next(each.payload for each in plain.notifies(timeout=PATIENCE) if wanted in parse(each.payload))
    assert len(payload) < 300
    assert backend.execute([Read("page")])[0].data == new


@pytest.mark.parametrize("size", [0, 5800, 7_999, 8_000, 8_001, 2**20])
async def test_value_of_any_size_arrives_or_is_hinted_at(size: int, backend: PostgresBackend) -> None:
    async with Listening(backend) as listening:
        await listening.feed.subscribe(["v"], [])
        version = backend.execute([Write("v", b"x" * size, op=OP)])[0].version
        await until(lambda: bool(listening.heard.notices))
        (notice,) = listening.heard.notices
        whole = (Patch.FULL, b"x" * size) if size < 5900 else (Patch.HINT, None)
        assert (notice.version, notice.patch, notice.data) == (version, *whole)


async def test_longest_names_of_any_script_are_heard(backend: PostgresBackend) -> None:
    names = ["😀" * 200, "a b/c{d}'e\"f\\g%h", "日本"]
    async with Listening(backend) as listening:
        await listening.feed.subscribe(names, [])
        for name in names:
            backend.execute([Add(name, 1, op=OP)])
            backend.execute([Expire(name, 10**7, op=OP[::-1])])
        await until(lambda: len(listening.heard.notices) >= 6)
        assert [notice.name for notice in listening.heard.notices] == [name for name in names for _ in range(2)]


async def test_burst_of_many_threads_arrives_complete(make_backend: MakeBackend) -> None:
    backend, writer = make_backend(), make_backend()

    def write(name: str) -> None:
        for step in range(100):
            writer.execute([Add(name, 1, op=step.to_bytes(8, "big"))])

    async with Listening(backend) as listening:
        await listening.feed.subscribe([], [""])
        threads = [threading.Thread(target=write, args=(f"n{number}",)) for number in range(4)]
        for thread in threads:
            thread.start()
        await until(lambda: len(listening.heard.notices) >= 400)
        for thread in threads:
            thread.join()
    for name in ("n0", "n1", "n2", "n3"):
        assert [notice.data for notice in listening.heard.notices if notice.name == name] == list(range(1, 101))


async def test_notices_survive_the_end_of_the_connection_that_sends_them(
    make_backend: MakeBackend, database: Database
) -> None:
    backend, writer = make_backend(), make_backend()
    async with Listening(backend) as listening:
        await listening.feed.subscribe(["n"], [])
        version = writer.execute([Write("n", 1, expect=0, op=OP)])[0].version
        await until(lambda: len(listening.heard.notices) == 1)
        database.sql("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity"
            " WHERE query LIKE '%pg_notify(c, p)%' AND pid <> pg_backend_pid()")  # fmt: skip
        writer.execute([Write("n", 2, expect=version, op=OP[::-1])])
        await until(lambda: [notice.data for notice in listening.heard.notices][-1] == 2)


async def test_first_attempt_to_listen_again_succeeds(make_backend: MakeBackend, through: TcpProxy) -> None:
    """The new socket gets the number of the old one, which the event loop must have forgotten."""
    async with Listening(make_backend()) as listening:
        for cuts in range(1, 6):
            await listening.feed.subscribe([f"n{cuts}"], [])
            through.cut()
            await listening.ups(1 + cuts)
            assert through.accepted == 1 + cuts


async def test_first_feed_is_not_up_while_the_connection_is_down(make_backend: MakeBackend, through: TcpProxy) -> None:
    """Its LISTEN waits behind a heartbeat that gets no reply."""
    backend = make_backend(heartbeat=0.01)
    backend.execute([Acquire("a", f"{backend.node_id()}/1", 10**7)])
    through.blackhole()
    await until(backend.listener._query_lock.locked)
    listening = Listening(backend)
    running = asyncio.ensure_future(listening.feed.run())
    try:
        await until(lambda: bool(backend.listener._feeds))
        through.heal()
        await until(lambda: any(listening.heard.epochs))
        assert None not in listening.heard.epochs
    finally:
        running.cancel()


def test_payloads_carry_every_kind_of_item_and_never_more_than_fits() -> None:
    notices = [
        Notice("n", 3, 2, Patch.FULL, -(2**63), None, 5),
        Notice("n", 4, 3, Patch.SPLICE, None, Splice(0, 4, b"\x00\xff"), None),
        Notice("n", 5, 4, Patch.GONE),
        Notice("n", 6, 5, Patch.FULL, b"y" * 5900, None, None),
        Notice("n", 7, 6, Patch.HINT),
    ]
    messages = FRIEND.messages([*notices, None])
    assert all(len(payload) <= PAYLOAD_LIMIT for _, payload in messages)
    heard = [item for channel, payload in messages if channel == FRIEND.of_name("n") for item in parse(payload)]
    assert heard == [*notices, None]
    assert {channel for channel, _ in messages} == FRIEND.all
    assert parse(ORIGIN) == [-1]
    for foreign in ("", "hello", "gA==", ORIGIN[:-1], "kpIBAg=="):
        with pytest.raises(ValueError, match=r"."):
            parse(foreign)


async def test_changes_that_cannot_be_announced_in_time_are_announced_as_lost(
    make_backend: MakeBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(background, "MOST_NOTICES", 0)
    backend = make_backend()
    async with Listening(backend) as listening:
        await listening.feed.subscribe(["n"], [])
        await backend.aexecute([Write("n", 1, expect=0, op=OP)])  # a compare-and-set never announces itself
        await listening.ups(2)
        assert (listening.heard.notices, listening.heard.downs) == ([], [])


async def test_clock_of_the_server_that_jumps_is_reported(
    make_backend: MakeBackend, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    backend = make_backend(heartbeat=0.05)
    async with Listening(backend):
        await until(lambda: backend._clock_ahead is not None)  # a slow reply does not count as a reading
        monkeypatch.setattr(listener, "LOOK", listener.LOOK.replace("dref_now(NULL)", "dref_now(NULL) + 40000000"))
        with caplog.at_level("WARNING"):
            await until(lambda: backend.gauges()["server_clock_steps"] == 1)
            await until(lambda: bool(re.search(r"was set forward by (39|40)\.\d s", caplog.text)))


def test_sleep_of_a_laptop_is_not_reported_as_a_set_clock(make_backend, monkeypatch, caplog):
    sleep_while_listening(make_backend(heartbeat=0.05), monkeypatch)
    assert "clock" not in caplog.text


async def test_lost_notices_are_announced_as_a_new_beginning(make_backend: MakeBackend, database: Database) -> None:
    backend = make_backend()
    async with Listening(backend) as listening:
        await listening.feed.subscribe(["n"], [])
        ((channel, payload), *_) = (
            message for message in backend.channels.messages([None]) if message[0] == backend.channels.of_name("n")
        )
        database.sql("SELECT pg_notify(%s, %s)", channel, payload)
        await listening.ups(2)
        assert listening.heard.downs == []


def test_feed_that_is_cancelled_while_it_starts_is_detached(backend):
    backend.execute([Acquire("lock:a", f"{backend.node_id()}/1", 60_000_000)])  # the listener is connected now
    heard = Recorder()

    async def start_and_cancel():
        running = asyncio.create_task(backend.feed(heard).run())
        await asyncio.sleep(0)  # it waits for the reply to LISTEN
        running.cancel()
        await asyncio.wait([running])
        backend.listener.wake(Wake("lock:a", "nobody"))

    event_loop.submit(start_and_cancel()).result(PATIENCE)
    assert heard.wakes == []
