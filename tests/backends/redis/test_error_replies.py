"""A server that answers, but refuses: the class of each error, what it says, and whether anything was changed."""

import asyncio
import secrets
import ssl
import traceback
from collections.abc import Callable
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import NamedTuple

import pytest
import redis

from dref_django import Counter, DRefError, Unavailable, lock
from dref_django.backends.base import Params
from dref_django.backends.redis import RedisBackend
from dref_django.backends.retry import NotSent
from dref_django.core.commands import Add, Write
from dref_django.monitoring import health
from tests.backends.deadlines import time_limit, two_attempts
from tests.backends.redis.certificates import TLS
from tests.management.conftest import dref
from tests.support.dead_server import DEAD_PORT
from tests.support.kinds import installed
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import RedisClusterNode, RedisServer

ANSWERED = "the server answered with an error ("
UNCHANGED = "Nothing was changed."
DEAD = (
    r"^DREF_BACKEND: the server cannot be reached \(.*\)\. "
    r"Nothing was changed\. Check that the server is running and that the setting points at it\.$"
)
RULES = ["reset", "on", ">open-sesame", "~{dref:*", "&*", "+@all", "-@dangerous", "+info"]


@pytest.fixture(scope="module")
def server():
    with RedisServer(appendonly=False, extra=["--lua-time-limit", "1"]) as server:
        yield server


@pytest.fixture
def operator(server):
    """A client of the empty server, on which the user `site` has the documented permissions."""
    with redis.Redis.from_url(server.url, single_connection_client=True, protocol=2) as client:
        client.flushall()
        client.execute_command("ACL", "SETUSER", "site", *RULES)
        yield client


def site(port, database=0, scheme="redis", **options):
    options = {"URL": f"{scheme}://site:open-sesame@127.0.0.1:{port}/{database}", **options}
    return installed(RedisBackend(Params(timeout=PATIENCE, heartbeat=FOR_EVER, options=options)))


# --- ways to make the server refuse -------------------------------------------------------------------------------


@contextmanager
def configured(name, value, operator):
    before = operator.config_get(name)[name]
    operator.config_set(name, value)
    try:
        yield
    finally:
        operator.config_set(name, before)


@contextmanager
def replica(operator):
    operator.execute_command("REPLICAOF", "127.0.0.1", DEAD_PORT)
    try:
        yield
    finally:
        operator.execute_command("REPLICAOF", "NO", "ONE")


@contextmanager
def replica_without_stale_reads(operator):
    with configured("replica-serve-stale-data", "no", operator), replica(operator):
        yield


@contextmanager
def denied(rule, operator):
    operator.execute_command("ACL", "SETUSER", "site", rule)
    yield


@contextmanager
def endless_script(operator):
    def is_busy():
        try:
            operator.ping()
        except redis.ResponseError:
            return True
        return False

    script = redis.Connection(**operator.connection_pool.connection_kwargs)
    script.send_command("EVAL", "while true do end", 0)
    try:
        wait_until(is_busy, "the script to run", PATIENCE)
        yield
    finally:
        operator.script_kill()
        with suppress(redis.ResponseError):
            script.read_response()
        script.disconnect()


class Refusal(NamedTuple):
    provoke: Callable
    says: tuple[str, ...]
    url: dict = {}


REFUSALS = {
    "replica": Refusal(replica, (ANSWERED, "read only replica")),
    "replica without its primary": Refusal(replica_without_stale_reads, (ANSWERED, "Link with MASTER is down")),
    "too few replicas": Refusal(partial(configured, "min-replicas-to-write", 1), (ANSWERED, "NOREPLICAS")),
    "client limit": Refusal(partial(configured, "maxclients", 1), (ANSWERED, "max number of clients")),
    "busy": Refusal(endless_script, (ANSWERED, "BUSY")),
    "no such database": Refusal(partial(denied, "on"), (ANSWERED, "out of range"), {"database": 99}),
    "PING denied": Refusal(partial(denied, "-ping"), (ANSWERED, "'ping'")),
    "SELECT denied": Refusal(partial(denied, "-select"), (ANSWERED, "'select'"), {"database": 1}),
    "scripts denied": Refusal(partial(denied, "-@scripting"), ("denied a permission", "ACL SETUSER")),
    "user disabled": Refusal(partial(denied, "off"), ("rejected the credentials",)),
    "full": Refusal(partial(configured, "maxmemory", 1), ("does not accept writes",)),
}


def take_lock():
    with lock("report", timeout=0):
        pass


def assert_refused(function, *words):
    with two_attempts(), pytest.raises(Unavailable) as raised:
        function()
    assert type(raised.value) is Unavailable
    assert [word for word in (*words, UNCHANGED) if word not in str(raised.value)] == [], raised.value
    assert "be reached" not in str(raised.value)


@pytest.mark.parametrize("refusal", REFUSALS.values(), ids=REFUSALS)
def test_refusal_is_named_and_changes_nothing(server, operator, call, refusal):
    with site(server.port, **refusal.url) as backend, refusal.provoke(operator):
        assert_refused(lambda: call(Counter("visits"), "increment"), *refusal.says)
        assert_refused(take_lock, *refusal.says)
        with two_attempts():
            reports = [*health.check().reasons, *map(str, backend.check())]
        assert reports
        assert [text for text in reports if "cannot be reached" in text or "Start the server" in text] == []
    assert operator.keys("*visits*") + operator.keys("*report*") == []


def test_denial_inside_a_script_makes_no_promise(server, operator, call):
    with site(server.port) as backend, denied("-pexpire", operator), pytest.raises(Unavailable) as raised:
        call(backend, "execute", [Write("code", 7, ttl=60_000_000), Write("sent", 1)])
    assert operator.keys("*code*")
    assert "it may have been applied in part" in str(raised.value)
    assert UNCHANGED not in str(raised.value)


def test_check_names_the_permissions_if_info_is_denied(server, operator):
    with site(server.port) as backend, denied("-info", operator):
        assert "ACL SETUSER <name> ~{dref:* " in backend.check()[-1].hint


def test_doctor_advises_no_restore_when_it_cannot_read(server, operator):
    with site(server.port), denied("-@scripting", operator):
        done = dref("doctor")
    assert "got no answer" in done.out + done.err
    assert "dref restore" not in done.out + done.err


def test_cluster_names_the_permission_to_list_its_slots(call):
    """Redis 6.2 counts that command as dangerous. Later versions deny it only if they are told to."""
    with RedisClusterNode(appendonly=False, extra=["--user", "site", *RULES[1:], "-cluster"]) as node:
        with site(node.port, CLUSTER=True), pytest.raises(Unavailable, match=r"ACL SETUSER <name> \+cluster\|slots"):
            call(Counter("visits"), "increment")


@pytest.mark.trial
def test_cluster_that_is_down_is_named(call):
    with RedisClusterNode(appendonly=False, extra=["--user", "site", *RULES[1:], "+cluster|slots"]) as node:
        with redis.Redis.from_url(node.url) as operator:
            operator.execute_command("CLUSTER", "ADDSLOTS", *range(16_383))
        with site(node.port, CLUSTER=True):
            assert_refused(lambda: call(Counter("visits"), "increment"), ANSWERED, "cluster is down")


# --- servers that don't answer ------------------------------------------------------------------------------------


def test_dead_server_keeps_its_sentence(call):
    with site(DEAD_PORT) as backend:
        with two_attempts(), pytest.raises(Unavailable, match=DEAD):
            call(Counter("visits"), "increment")
        assert backend.check()[-1].hint.startswith("Start the server, or correct OPTIONS")


def test_frozen_server_keeps_its_sentence(server, operator, call):
    server.pause()
    try:
        with site(server.port) as backend, time_limit(backend, 0.2), pytest.raises(Unavailable, match=DEAD):
            call(Counter("visits"), "increment")
    finally:
        server.resume()


def test_check_names_a_server_without_tls(server, operator, monkeypatch):
    monkeypatch.setattr("dref_django.backends.redis.tls_mismatch.WAIT", PATIENCE)
    with site(server.port, scheme="rediss") as backend, time_limit(backend, 0.2):
        assert "does not use TLS" in backend.check()[-1].hint


def test_check_still_reports_a_malformed_host():
    with closing(RedisBackend(Params(options={"URL": "redis://..:6379/0"}))) as backend:
        assert backend.check()[-1].id == "dref.E020"


async def test_check_names_a_server_with_tls(monkeypatch):
    monkeypatch.setattr("dref_django.backends.redis.tls_mismatch.WAIT", PATIENCE)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(TLS / "ours.pem", TLS / "ours-key.pem")
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=context) as listener:
        with site(listener.sockets[0].getsockname()[1]) as backend:
            messages = await asyncio.to_thread(backend.check)
    assert "The server uses TLS" in messages[-1].hint


async def test_check_suspects_a_proxy_if_the_connection_is_closed():
    async def answer_only_ping(reader, writer):  # as twemproxy, which closes the connection at INFO
        with closing(writer):
            while b"PING" in await reader.read(65_536):
                writer.write(b"+PONG\r\n")

    async with await asyncio.start_server(answer_only_ping, "127.0.0.1", 0) as listener:
        port = listener.sockets[0].getsockname()[1]
        with site(port, URL=f"redis://127.0.0.1:{port}/0") as backend, two_attempts():
            messages = await asyncio.to_thread(backend.check)
    assert messages[-1].id == "dref.E020"
    assert "twemproxy cannot be used" in messages[-1].hint
    assert "start the server behind it" in messages[-1].hint


# --- passwords ----------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def without_auth():
    """Its reply to AUTH repeats the arguments. No other reply is needed, so it also stands for a Sentinel or node."""
    with RedisServer(appendonly=False, extra=["--rename-command", "AUTH", "", "--rename-command", "HELLO", ""]) as made:
        yield made


@pytest.mark.parametrize("role", ["server", "cluster node", "sentinel", "sentinel with RESP3"])
async def test_unknown_auth_command_shows_no_password(without_auth, role, caplog):
    caplog.set_level("DEBUG", "dref_django")
    options = {"URL": f"redis://site:open-sesame@127.0.0.1:{without_auth.port}/0"}
    if role == "cluster node":
        options["CLUSTER"] = True
    elif role != "server":
        arguments = {"password": "open-sesame", "protocol": 3 if "RESP3" in role else 2}
        options = {"URL": "redis://shop/0", "SENTINELS": [("127.0.0.1", without_auth.port)]}
        options["SENTINEL_KWARGS"] = arguments
    with closing(RedisBackend(Params(timeout=PATIENCE, options=options))) as backend:
        texts = []
        add = [Add("n", 1, op=secrets.token_bytes(8))]
        for attempt in (partial(asyncio.to_thread, backend.execute), backend.aexecute):
            with two_attempts(), pytest.raises(DRefError, match="unknown command") as raised:
                await attempt(add)
            texts += traceback.format_exception(raised.value)
        texts += map(str, await asyncio.to_thread(backend.check))
        with pytest.raises((DRefError, NotSent), match="unknown command") as raised:
            await backend.open_listener()
        texts += traceback.format_exception(raised.value)
    assert "sesame" not in "".join([*texts, caplog.text])
