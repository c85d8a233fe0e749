"""No outage gives a lock a second holder, unless the first alone is cut off for longer than the grace.

Each event happens to a holder and a rival of its own. The events take real time, so those of a group run at once.
"""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import psycopg
import pytest

from dref_django.backends.base import Params
from dref_django.backends.postgres import PostgresBackend
from dref_django.backends.postgres.liveness import GRACE
from dref_django.locks.handle import UNFLUSHED
from dref_django.migrations._scripts import EVERYTHING
from example_project.servers.pgbouncer import PgBouncer
from tests.backends.postgres.contenders import KINDS, SILENT
from tests.backends.postgres.leases import BEFORE_GRACE
from tests.faults.labs import PostgresLab
from tests.locks.soak.sites import StandBy
from tests.releases.stores import RELEASES, unpack
from tests.support.children import ROOT, Child
from tests.support.patience import PATIENCE
from tests.support.processes import kill_family, wait_until
from tests.support.proxy import TcpProxy
from tests.support.servers import PostgresServer

pytestmark = [pytest.mark.trial, pytest.mark.posix]

SHORT = 2.5
LONG = 2 * GRACE
PROGRAM = "from tests.backends.postgres.contenders import Contender\nContender(is_rival={}).run()"
HOLDERS_SESSION = """
SELECT pid FROM pg_locks JOIN dref_lease ON (classid::bigint << 32 | objid::bigint) = session
WHERE locktype = 'advisory' AND mode = 'ExclusiveLock' AND space = %s AND name = 'lock:lock'
"""


def sql(url, script, *params):
    with psycopg.connect(url, autocommit=True) as admin:
        cursor = admin.execute(script, params or None)
        return cursor.fetchall() if cursor.description else None


class Contest:
    """A holder and a rival, each with a proxy of its own before the server."""

    def __init__(self, name, stack, shared_server, folder):
        self.name = name
        self.stack = stack
        self.server = shared_server
        self.folder = folder
        self.database = "postgres"

    def previous_release(self):
        self.folder.mkdir()
        return unpack(RELEASES[-1], "package", self.folder)

    def use_own_server(self):
        self.server = self.stack.enter_context(PostgresServer(fsync=False))
        PostgresLab.migrate(self.server)

    def connect(self, port=None, *, holder_tree=ROOT, rival_tree=ROOT):
        self.proxies = [self.stack.enter_context(TcpProxy("127.0.0.1", port or self.server.port)) for _ in range(2)]
        self.holders_proxy, self.rivals_proxy = self.proxies
        self.holder = self._start(self.holders_proxy, holder_tree, is_rival=False)
        self.rival = self._start(self.rivals_proxy, rival_tree, is_rival=True)
        self.holder.hears("connected")
        self.rival.hears("connected")

    def _start(self, proxy, tree, *, is_rival):
        backend = PostgresBackend(Params(key_prefix=self.name, options={"DATABASE_ALIAS": self.database}))
        environment = {"DREF_TEST_POSTGRES_URL": proxy.through(self.server.url)}
        return self.stack.enter_context(Child(PROGRAM.format(is_rival), backend, environment, tree))

    def begin(self):
        self.holder.tell("begin")
        self._wait_until_inside(self.holder, KINDS)
        self.rival.tell("begin")

    def _wait_until_inside(self, child, kinds):
        deadline = time.monotonic() + PATIENCE
        while True:
            child.tell("report")
            (records,) = child.hears("records")
            if all("entered" in records[kind] for kind in kinds):
                return records
            assert time.monotonic() < deadline, records
            time.sleep(0.2)

    def holders_session(self):
        ((pid,),) = sql(self.server.url, HOLDERS_SESSION, self.name)
        return pid

    def terminate(self):
        assert sql(self.server.url, "SELECT pg_terminate_backend(%s)", self.holders_session()) == [(True,)]

    def cut_off(self, proxies, seconds):
        for proxy in proxies:
            proxy.refuse()
        time.sleep(seconds)
        for proxy in proxies:
            proxy.accept()

    def expect(self, *, kept, apart=KINDS, was_frozen=False):
        """Ends the contest once a grace could be over. Asserts which kinds were `kept`, and which had no overlap."""
        time.sleep(GRACE + 2)
        self.holder.tell("leave")
        (held,) = self.holder.hears("records")
        taken = self._wait_until_inside(self.rival, KINDS)
        assert [kind for kind in kept if held[kind].get("lost")] == []
        assert [kind for kind in apart if taken[kind]["entered"] < held[kind]["left"]] == []
        for kind in ("check", "commit"):
            began, ended = held[kind]["last pass"]
            assert (began if was_frozen else ended) < taken[kind]["entered"], f"{kind} passed too late"
        return held, taken

    def expect_takeover(self):
        """The holder was gone for too long. The rival has entered, and the holder has found out."""
        held, taken = self.expect(kept=["long"], apart=["long"], was_frozen=True)
        assert taken["lock"]["entered"] < held["lock"]["left"]
        assert all(held[kind]["lost"] for kind in ("lock", "check", "commit", "async"))
        return held, taken

    def kill_holder(self):
        """Returns the seconds until the rival had the first and the last of the default locks that it waits for."""
        killed = time.monotonic()
        self.holder.kill()
        short = [kind for kind in KINDS if kind not in ("long", "partition")]  # nobody waits for a partition
        taken = self._wait_until_inside(self.rival, short)
        waits = [taken[kind]["entered"] - killed for kind in short]
        return min(waits), max(waits), "entered" in taken["long"]


# Each event is a generator: it prepares its contest, yields until all others have, and then happens.


def session_is_terminated(contest):
    yield contest.connect()
    contest.terminate()
    contest.expect(kept=KINDS)


def everybody_is_cut_off(contest, seconds, kept):
    yield contest.connect()
    contest.cut_off(contest.proxies, seconds)
    contest.expect(kept=kept)


def rival_is_cut_off_last_and_back_first(contest):
    yield contest.connect()
    contest.holders_proxy.refuse()
    time.sleep(1.5)  # the rival sees that the holder's session has ended
    contest.cut_off([contest.rivals_proxy], LONG - 3)
    time.sleep(1.5)
    contest.holders_proxy.accept()
    contest.expect(kept=SILENT)


def holder_is_cut_off(contest, seconds, kept):
    yield contest.connect()
    contest.cut_off([contest.holders_proxy], seconds)
    contest.expect(kept=kept)


def holder_is_cut_off_for_long(contest):
    yield contest.connect()
    began = time.monotonic()
    contest.cut_off([contest.holders_proxy], LONG)
    held, _ = contest.expect_takeover()
    assert max(held[kind]["left"] for kind in ("check", "commit", "async", "partition")) < began + GRACE + 2


def only_the_server_sees_the_drop(contest):
    yield contest.connect()
    assert contest.holders_proxy.isolate(b"pg_advisory_lock(") == 1
    contest.terminate()
    contest.expect(kept=KINDS)


def only_the_server_sees_the_drop_before_a_silence(contest):
    yield contest.connect()
    contest.holders_proxy.blackhole()
    contest.terminate()
    time.sleep(LONG)
    contest.holders_proxy.heal()
    held, taken = contest.expect_takeover()
    assert all(held[kind]["last pass"][1] < taken[kind]["entered"] for kind in ("check", "commit"))


def server_stalls(contest):
    contest.use_own_server()
    yield contest.connect()
    contest.server.pause()
    time.sleep(LONG)
    contest.server.resume()
    contest.expect(kept=KINDS)


def server_restarts(contest):
    contest.use_own_server()
    yield contest.connect()
    contest.server.stop()
    time.sleep(GRACE + 2)
    contest.server.start()
    contest.expect(kept=SILENT)


def server_crashes(contest):
    contest.use_own_server()
    yield contest.connect()
    contest.server.kill()
    contest.server.start()
    contest.expect(kept=SILENT)


def server_process_crashes(contest):
    contest.use_own_server()
    yield contest.connect()
    kill_family(contest.holders_session())
    contest.expect(kept=SILENT)


def synchronous_standby_takes_over(contest):
    contest.use_own_server()
    primary = contest.server
    standby = contest.stack.enter_context(StandBy(primary))
    sql(primary.url, "ALTER SYSTEM SET synchronous_standby_names = '*'")
    sql(primary.url, "SELECT pg_reload_conf()")
    is_synchronous = "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'"
    wait_until(lambda: sql(primary.url, is_synchronous), "the standby", PATIENCE)
    yield contest.connect()
    primary.kill()
    assert sql(standby.url, "SELECT pg_promote()") == [(True,)]
    contest.rivals_proxy.lead_to(standby.port)
    time.sleep(1)
    contest.holders_proxy.lead_to(standby.port)
    contest.expect(kept=SILENT)


def holder_is_frozen(contest, *, is_dropped):
    yield contest.connect()
    contest.holder.freeze()
    if is_dropped:
        contest.terminate()
    time.sleep(LONG)
    contest.holder.thaw()
    if is_dropped:
        contest.expect_takeover()
    else:
        contest.expect(kept=KINDS)


def pooler_restarts(contest, mode, kept):
    pooler = contest.stack.enter_context(PgBouncer(contest.server.port, mode=mode))
    yield contest.connect(pooler.port)
    pooler.stop()
    time.sleep(SHORT)
    pooler.start()
    contest.expect(kept=kept)


def holder_is_killed(contest, mode=None):
    port = contest.stack.enter_context(PgBouncer(contest.server.port, mode=mode)).port if mode else None
    yield contest.connect(port)
    first, last, has_long = contest.kill_holder()
    assert not has_long
    if mode == "transaction":
        assert first > LONG
    else:
        assert GRACE < first <= last < 15, "no lease would have expired by then"


def rival_has_the_previous_release(contest, *, is_migrated):
    if not is_migrated:
        contest.database = "not_migrated"
        sql(contest.server.url, "CREATE DATABASE not_migrated")
        sql(contest.server.url_of("not_migrated"), EVERYTHING + BEFORE_GRACE)
    yield contest.connect(rival_tree=contest.previous_release())
    contest.cut_off([contest.holders_proxy], SHORT)
    contest.expect(kept=SILENT)


def holder_of_the_previous_release_is_killed(contest):
    yield contest.connect(holder_tree=contest.previous_release())
    first, last, _ = contest.kill_holder()
    assert GRACE < first <= last < 13, "no lease would have expired by then"


EVENTS = {
    "drops": {
        "terminated": session_is_terminated,
        "proxy-restart": partial(everybody_is_cut_off, seconds=0, kept=KINDS),
        "holder-drop": partial(holder_is_cut_off, seconds=0, kept=KINDS),
        "unseen-drop": only_the_server_sees_the_drop,
        "proxy-short-outage": partial(everybody_is_cut_off, seconds=SHORT, kept=SILENT),
        "holder-short-outage": partial(holder_is_cut_off, seconds=SHORT, kept=SILENT),
        "session-pooler-restart": partial(pooler_restarts, mode="session", kept=SILENT),
        "transaction-pooler-restart": partial(pooler_restarts, mode="transaction", kept=KINDS),
    },
    "absences": {
        "proxy-long-outage": partial(everybody_is_cut_off, seconds=LONG, kept=SILENT),
        "rival-back-first": rival_is_cut_off_last_and_back_first,
        "holder-long-outage": holder_is_cut_off_for_long,
        "unseen-drop-and-silence": only_the_server_sees_the_drop_before_a_silence,
        "frozen": partial(holder_is_frozen, is_dropped=False),
        "frozen-and-dropped": partial(holder_is_frozen, is_dropped=True),
    },
    "servers": {
        "stall": server_stalls,
        "restart": server_restarts,
        "crash": server_crashes,
        "process-crash": server_process_crashes,
        "failover": synchronous_standby_takes_over,
    },
    "deploys": {
        "killed-behind-transaction-pooler": partial(holder_is_killed, mode="transaction"),
        "killed-behind-session-pooler": partial(holder_is_killed, mode="session"),
        "killed": holder_is_killed,
        "old-rival-before-migrate": partial(rival_has_the_previous_release, is_migrated=False),
        "old-rival-after-migrate": partial(rival_has_the_previous_release, is_migrated=True),
        "old-holder-killed": holder_of_the_previous_release_is_killed,
    },
}


@pytest.fixture(scope="module")
def server():
    with PostgresServer(fsync=False) as server:
        PostgresLab.migrate(server)
        yield server


@pytest.mark.parametrize("group", EVENTS)
def test_event_keeps_the_holders_apart(group, server, subtests, tmp_path):
    def play(contest, event):
        with contest.stack:
            next(event, None)

    with ExitStack() as stack:
        prepared = {}
        for name, start in EVENTS[group].items():
            contest = Contest(name, stack.enter_context(ExitStack()), server, tmp_path / name)
            event = start(contest)
            next(event)
            prepared[name] = (contest, event)
        for contest, _ in prepared.values():
            contest.begin()
        time.sleep(2 * UNFLUSHED)  # the grants reach the disk, and the rivals join the queues
        with ThreadPoolExecutor(len(prepared)) as threads:
            outcomes = {name: threads.submit(play, *each) for name, each in prepared.items()}
    for name, outcome in outcomes.items():
        with subtests.test(name):
            outcome.result()
