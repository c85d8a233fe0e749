"""A store that was emptied or replaced is an outage until somebody restores or accepts it."""

import json
import os
import secrets
import shutil
import subprocess
import sys
from contextlib import ExitStack

import psycopg
import pytest
import redis

from example_project.servers.base import free_port
from tests.releases.stores import conninfo, new_database
from tests.settings import INSTALLED_APPS
from tests.support.processes import ROOT
from tests.support.servers import RedisCluster, RedisServer

from .site import GuardedSite, command, crash

REFUSED = "Unavailable: The store of the backend 'default' was emptied or replaced"
AFTER_PAUSE = "gate.TRUST = 0"
"""Makes each call ask for the store's id, as it does after a pause."""
CHECKS_END = "guard._finish_checks()"
DECLARE = (
    "import asyncio",
    "from dref_django import DRef, Flag, Limit, Log, once, transaction",
    "closed, motto = Flag('closed'), DRef('motto', 'Hi', unavailable='default')",
    "def pay():",
    "    with once('payout') as turn:",
    "        return bool(turn)",
)
USES = (
    "closed.get()",
    "closed.peek()",
    "closed.set(False)",
    "closed.delete()",
    "views.increment()",
    "views.decrement(floor=0)",
    "asyncio.run(closed.aget())",
    "asyncio.run(views.aincrement())",
    "Log('orders').append(1)",
    "pay()",
)
SPY = (
    "import threading",
    "sent, backend = [], get_backend()",
    "def spy(send):",
    "    def spying(commands, *rest):",
    "        if threading.current_thread() is threading.main_thread():",
    "            sent.append(len(commands))",
    "        return send(commands, *rest)",
    "    return spying",
    "backend.send, backend.asend = spy(backend.send), spy(backend.asend)",
)

trial = pytest.mark.trial
on_every_backend = pytest.mark.parametrize(
    "site", ["redis", "postgres", "raft", pytest.param("cluster", marks=trial)], indirect=True
)


@pytest.fixture(scope="module")
def server():
    with RedisServer(appendonly=False) as server:
        yield server


@pytest.fixture
def site(request, tmp_path):
    """A site with default settings. `site.lose()` empties its store."""
    kind, prefix = getattr(request, "param", "redis"), secrets.token_hex(6)

    def delete_keys(servers):
        for each in servers:
            with redis.Redis.from_url(each.url) as client:
                for key in client.keys(f"*{prefix}*"):
                    client.delete(key)

    def truncate():
        with psycopg.connect(conninfo(database)) as connection:
            connection.execute("TRUNCATE dref_entry")

    with ExitStack() as stack:
        if kind == "postgres":
            database = stack.enter_context(new_database(request.getfixturevalue("postgres_server").url))
        site = stack.enter_context(GuardedSite(tmp_path))
        site.settings["SILENCED_SYSTEM_CHECKS"] = []
        if kind == "postgres":
            site.settings["DATABASES"] = {"default": database}
            site.use("postgres", {})
            site.lose = truncate
        elif kind == "raft":
            site.use("raft", {"DATA_DIR": str(tmp_path / "data")})
            site.lose = lambda: shutil.rmtree((tmp_path / "data").rename(tmp_path / "gone"))
        else:
            servers = request.getfixturevalue("redis_cluster" if kind == "cluster" else "server")
            site.use("redis", {"URL": servers.url}, KEY_PREFIX=prefix)
            site.lose = lambda: delete_keys(getattr(servers, "nodes", [servers]))
        yield site


def lost(site):
    site.running().end()
    site.lose()
    return site


def end_in_outage(processes):
    """Ends processes whose last check for data loss may get no answer."""
    for process in processes:
        process("guard.CHECK_TIMEOUT = 0", "None")
        process.end()


@on_every_backend
def test_values_are_refused_until_the_store_is_accepted(site):
    worker = lost(site).start()
    worker(*DECLARE, "None")
    for use in USES:
        assert REFUSED in str(worker(f"tried(lambda: {use})")), use
    assert all(way in worker("tried(views.get)") for way in ("lost_store.md", "manage.py dref accept", "dref.W110"))
    assert worker("with lock('job'): pass", "bool(Limit('login', '5/m').take('ann')), motto.peek()") == [True, "Hi"]
    assert worker("health.check(timeout=PATIENCE).state") == "DEGRADED"

    assert "Accepted" in site.once("manage('dref', 'accept')")
    assert worker("views.increment(), pay()") == [1, True]
    assert worker("until(lambda: tried(closed.peek) is False)")


@on_every_backend
def test_restore_ends_the_refusal(site):
    file = str(site.folder / "backup")
    site.running().end()
    site.once(f"manage('dref', 'backup', {file!r})")
    site.lose()
    worker = site.start()
    assert REFUSED in worker("tried(views.increment)")
    assert "1 restored" in site.once(f"manage('dref', 'restore', {file!r}, '--replace')")
    assert worker("views.increment(), reasons()") == [42, ""]


@on_every_backend
def test_healthy_site_makes_no_further_round_trip(site):
    worker = site.running()
    worker(*DECLARE, AFTER_PAUSE, "views.get()", "views.increment()", *SPY, "None")
    calls = [
        "views.get()",
        "closed.get()",
        "views.increment()",
        "Counter('new').increment()",
        "closed.set(True)",
        "closed.delete()",
        "asyncio.run(views.aincrement())",
    ]
    asking = worker(*calls, "sent")
    calls[3] = "Counter('newer').increment()"
    plain = worker("sent.clear()", "backend.guard.gate.trusted_until = float('inf')", *calls, "sent")
    assert len(asking) == len(plain)
    assert sum(asking) > sum(plain)


@pytest.mark.parametrize("site", ["redis", "postgres"], indirect=True)
def test_one_call_of_a_burst_asks(site):
    worker = site.running()
    burst = "async def burst(): await asyncio.gather(*(views.aget() for _ in range(20)))"
    worker(*DECLARE, AFTER_PAUSE, "views.get()", "get_backend().guard.gate.trusted_until = 0", *SPY, burst, "None")
    assert worker("gate.TRUST = FOR_EVER", "asyncio.run(burst())", "sent") == [2] + [1] * 19


@pytest.mark.parametrize(
    ("site", "use"),
    [
        ("redis", "views.get"),
        ("redis", "views.increment"),
        ("redis", "lambda: asyncio.run(views.aincrement())"),
        ("postgres", "views.get"),
        ("raft", "views.increment"),
        pytest.param("cluster", "views.get", marks=trial),
        pytest.param("cluster", "views.increment", marks=trial),
    ],
    indirect=["site"],
)
def test_next_call_of_a_running_process_is_refused(site, use):
    worker = site.start()
    assert not worker(*DECLARE, AFTER_PAUSE, "manage('migrate')", "views.increment(41)", "is_lost()")
    site.lose()
    if "raft" in str(site.settings["DREF_BACKEND"]):  # the old node serves until it notices that its folder is gone
        assert worker("until(lambda: tried(views.get) != 41)")
    assert REFUSED in str(worker(f"tried({use})"))
    assert worker("manage('dref', 'accept')", "views.get()") == 0


def test_call_that_waits_for_a_restart_is_refused(site):
    with RedisServer(appendonly=False) as server:
        site.use("redis", {"URL": server.url})
        worker = site.running()
        worker("gate.TRUST = FOR_EVER", "get_backend().guard.gate.trusted_until = float('inf')", CHECKS_END, "None")
        server.kill()
        worker(
            "from concurrent.futures import ThreadPoolExecutor",
            "call = ThreadPoolExecutor().submit(tried, views.increment)",
            "until(lambda: get_backend().guard.gate.trusted_until == 0)",
        )
        server.start()
        assert REFUSED in str(worker("call.result()"))
        assert not command(server, "KEYS", "*views*")
        worker.end()


PEEK_IN_LOOP = ("async def peek(): return tried(closed.peek)", "error = lambda: str(asyncio.run(peek()))")


def test_read_that_is_not_sent_names_the_way_out(site):
    worker = lost(site).start()
    worker(*DECLARE, *PEEK_IN_LOOP, "tried(closed.peek)")
    error = worker("error()")
    assert "did not wait" in error
    assert "manage.py dref accept" in error


@trial
def test_read_that_is_not_sent_names_the_way_out_after_a_restart(site):
    with RedisServer(appendonly=False) as server:
        site.use("redis", {"URL": server.url})
        worker = site.running()
        worker(*DECLARE, *PEEK_IN_LOOP, "views.peek()")
        server.kill()
        assert "emptied" not in worker("error()")
        server.start()
        assert worker("until(lambda: 'manage.py dref accept' in error())")
        worker.end()


def test_process_that_was_idle_during_a_loss_and_its_end_goes_on(site):
    worker = site.start()
    assert not worker(AFTER_PAUSE, "manage('migrate')", "views.increment(41)", "is_lost()")
    site.lose()
    site.once("manage('dref', 'accept')")
    assert worker("views.increment(), views.increment()") == [1, 2]


def test_loss_of_the_latest_changes_stops_nothing(site):
    with RedisServer(appendonly=False) as server:
        site.use("redis", {"URL": server.url})
        worker = site.running()
        command(server, "SAVE")
        assert not worker("views.increment()", "reasons()")
        crash(server)
        assert "has lost its latest changes" in worker("reasons()")
        assert (worker("views.increment()"), site.once("views.get()")) == (42, 42)
        worker.end()


def test_store_that_never_had_a_value_may_be_emptied(site):
    worker = site.start()
    assert worker(AFTER_PAUSE, "manage('migrate')", "with lock('job'): pass", "views.get()") == 0
    site.lose()
    assert worker("views.increment()") == 1


def test_site_that_has_chosen_a_disposable_store_goes_on(site):
    lost(site)
    choices = [{"SILENCED_SYSTEM_CHECKS": [f"dref.{each}"]} for each in ("W110", "E021", "E022", "E023")]
    for count, choice in enumerate([*choices, {"SILENCED_SYSTEM_CHECKS": [], "DEBUG": True}], 1):
        site.settings |= choice
        assert site.once("views.increment(), 'accept' in manage('migrate')") == [count, False]


@pytest.mark.parametrize("site", ["raft"], indirect=True)
def test_a_disposable_redis_says_nothing_about_another_backend(site):
    site.settings["SILENCED_SYSTEM_CHECKS"] = ["dref.E023"]
    assert REFUSED in lost(site).once("tried(views.get)")


@on_every_backend
def test_migrate_prints_the_way_out_and_doctor_fails(site):
    command_line = site.running()
    assert "accept" not in command_line("manage('migrate')")
    command_line.end()
    site.lose()
    assert "run `manage.py dref accept`" in site.once("manage('migrate')").splitlines()[-1]
    assert not (site.folder / "data").exists()  # an image's build must not create a node
    report = site.once("manage('dref', 'doctor')")
    assert "dref.W110" in report
    assert report.endswith("exit 1")


def test_commands_repair_a_value_but_make_none_up(site):
    process = lost(site).start()
    assert "emptied or replaced" in process("failure('dref', 'get', 'views')")
    assert "views" in process("manage('dref', 'set', 'views', '7')", "manage('dref', 'list')")
    assert REFUSED in process("tried(views.get)")
    assert process("manage('dref', 'accept')", "views.get()") == 7


def test_watched_value_stays_and_health_restarts_nothing(site, server):
    worker = site.running()
    assert worker("views.peek()") == 41
    site.lose()
    assert worker("from dref_django.streams.hub import get_hub", "is_lost()")
    command(server, "CLIENT", "KILL", "TYPE", "pubsub")
    assert worker("until(lambda: get_hub(get_backend()).status.name == 'STALE')")
    assert worker(
        "from django.test import RequestFactory",
        "view = health.HealthView.as_view(stale_status=503, late_status=503)",
        "view(RequestFactory().get('/')).status_code, views.peek()",
    ) == [200, 41]


def test_first_use_in_a_transaction_on_sqlite_does_not_wait_for_its_end(site):
    process = site.start()
    process("manage('migrate')", "guard.database.TRANSACTION_WAIT = FOR_EVER", "None")
    site.once("guard.STORING = ()", "guard.StoreMonitor._remember_store = lambda *_: None", "views.increment()")
    in_time = "time.monotonic() - began < PATIENCE / 4"
    assert process("began = time.monotonic()", "with database.atomic(): views.increment()", in_time)


def test_database_that_hangs_delays_only_the_first_use(site):
    lost(site)
    process = site.start()
    process(
        "import threading",
        "guard.CHECK_TIMEOUT, answers = 0.05, threading.Event()",
        "guard.database.remembered = lambda *given, ask=guard.database.remembered: answers.wait() and ask(*given)",
        "None",
    )
    assert process("views.get()", "guard.CHECK_TIMEOUT = PATIENCE", "views.get()") == 0
    assert REFUSED in process("answers.set()", "is_lost()", "tried(views.get)")


def test_forked_child_is_refused(site):
    parent = site.running()
    site.lose()
    fork = "import warnings; warnings.simplefilter('ignore', DeprecationWarning); pid = os.fork()"
    child = "pid or os._exit(7 * ('emptied' in str(tried(views.increment))))"
    assert parent(fork, child, "os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])") == 7


@trial
def test_admin_offers_to_accept_in_place_of_its_list(site):
    site.settings["INSTALLED_APPS"] = [app for app in INSTALLED_APPS if app.startswith(("django.", "dref"))]
    site.settings["ROOT_URLCONF"] = "tests.urls"
    process = lost(site).start()
    status, page = process(
        "from django.contrib.auth.models import User",
        "from django.test import Client",
        "client = Client()",
        "client.force_login(User.objects.create(username='ann', is_staff=True, is_superuser=True))",
        "response = client.get('/admin/dref_django/ref/')",
        "response.status_code, response.text",
    )
    assert (status, "Accept the loss" in page) == (503, True)
    assert process("client.get('/admin/dref_django/ref/health/').status_code") == 200
    process("client.post('/admin/dref_django/ref/health/accept/', {'store': get_backend().guard.loss().label}) and 0")
    assert process("client.get('/admin/dref_django/ref/').status_code, views.increment()") == [200, 1]


@trial
def test_dead_shard_stops_only_its_own_values(site):
    with RedisCluster(extra=["--cluster-require-full-coverage", "no"]) as cluster:
        site.use("redis", {"URL": [node.url for node in cluster.nodes], "CLUSTER": True})
        old = site.running()
        holder = old("get_backend().shard(store_id.ID)")[1]
        names = old(f"[name for name in 'abcdefghijkl' if get_backend().shard(name)[1] != {holder}]")
        increment = f"list({{tried(Counter(name).increment) for name in {names}}})"
        assert old(AFTER_PAUSE, increment, "reasons()") == ""
        dead = next(node for node in cluster.nodes if node.port == holder)
        dead.kill()
        new = site.start()
        assert (old(increment), new("guard.CHECK_TIMEOUT = 0.2", AFTER_PAUSE, increment)) == ([2], [3])
        end_in_outage([old, new])


@trial
def test_cluster_of_new_raft_nodes_is_refused_on_each(site):
    ports = [free_port() for _ in range(3)]

    def start_nodes(disk):
        nodes = []
        for port in ports:
            addresses = [f"127.0.0.1:{each}" for each in ports]
            site.use("raft", {"NODES": addresses, "PORT": port, "DATA_DIR": str(site.folder / f"{disk}{port}")})
            nodes.append(site.start())
            nodes[-1]("get_backend().warm_up()")
        return nodes

    site.once("manage('migrate')")
    first = start_nodes("first")
    assert [node("views.increment()", "reasons()", "views.get()") for node in first] == [1, 2, 3]
    assert not first[0]("is_lost()")
    end_in_outage(first)
    second = start_nodes("second")
    assert all(REFUSED in node("tried(views.increment)") for node in second)
    second[0]("manage('dref', 'accept')")
    assert [node("views.increment()") for node in second] == [1, 2, 3]
    end_in_outage(second)


@trial
def test_celery_task_fails_until_the_store_is_accepted(site, server):
    client = lost(site).start()
    broker = server.url.removesuffix("0") + "5"
    client(
        "from celery import Celery",
        f"app = Celery(broker={broker!r}, backend={broker!r})",
        "result = lambda: repr(app.send_task('count').get(PATIENCE, propagate=False))",
        "None",
    )
    words = [
        "-m",
        "celery",
        "-A",
        "tests.backends.identity.celery_site",
        "worker",
        "-c1",
        "--without-mingle",
    ]
    env = {**os.environ, "SITE": json.dumps(site.settings), "BROKER": broker}
    env.pop("DJANGO_SETTINGS_MODULE", None)
    with subprocess.Popen([sys.executable, *words], cwd=ROOT, env=env) as worker:
        try:
            assert "emptied or replaced" in client("result()")
            site.once("manage('dref', 'accept')")
            assert client("result()") == "1"
        finally:
            worker.terminate()
