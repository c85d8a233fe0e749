"""Lost connections, refusing servers: a change is made once or not at all, and the caller learns which."""

import threading
from collections.abc import Iterator
from urllib.parse import urlsplit

import pytest

from dref_django.core.commands import (
    Acquire,
    Add,
    Break,
    Delete,
    Read,
    Release,
    Renew,
    Reply,
    Status,
    Write,
)
from dref_django.exceptions import DRefError, OutcomeUnknown, Unavailable
from tests.backends.deadlines import time_limit, two_attempts
from tests.backends.redis.conftest import MakeBackend, command
from tests.backends.redis.replica_waits import short_wait_for_replicas
from tests.support.dead_server import DEAD_PORT
from tests.support.patience import FOR_EVER
from tests.support.proxy import TcpProxy
from tests.support.rewriting import rewriting
from tests.support.servers import HasUrl, RedisServer

OP = b"12345678"


@pytest.fixture
def proxy(redis_server: HasUrl) -> Iterator[TcpProxy]:
    with TcpProxy("127.0.0.1", urlsplit(redis_server.url).port or 6379) as standing_between:
        yield standing_between


def total(backend: object, name: str = "n") -> object:
    return backend.execute([Read(name)])[0].data  # type: ignore[attr-defined]


def test_lost_reply_is_proven_by_the_op_id(make_backend: MakeBackend, proxy: TcpProxy, redis_server: HasUrl) -> None:
    backend, direct = make_backend(URL=proxy.through(redis_server.url)), make_backend()
    backend.execute([Add("n", 1)])
    backend.execute([Add("n", 1)])
    lost = proxy.drop_replies(matching=b"EVALSHA")
    (reply,) = backend.execute([Add("n", 5, op=OP)])
    assert lost.is_set()
    assert (reply.status, reply.data) == (Status.APPLIED, 7)
    assert direct.execute([Read("n")])[0] == Reply(Status.APPLIED, 7, reply.version, None, True)


async def test_lost_reply_is_proven_on_a_loop_too(
    make_backend: MakeBackend, proxy: TcpProxy, redis_server: HasUrl
) -> None:
    backend = make_backend(URL=proxy.through(redis_server.url))
    await backend.aexecute([Write("v", b"old")])
    lost = proxy.drop_replies(matching=b"EVALSHA")
    written, added = await backend.aexecute([Write("v", b"new", op=OP), Add("n", 2, op=OP[::-1])])
    assert lost.is_set()
    assert (written.status, written.existed) == (Status.APPLIED, True)
    assert (added.status, added.data) == (Status.APPLIED, 2)
    assert (await backend.aexecute([Read("v")]))[0].data == b"new"


def test_lost_request_of_a_change_is_an_unknown_outcome(
    make_backend: MakeBackend, proxy: TcpProxy, redis_server: HasUrl
) -> None:
    backend = make_backend(URL=proxy.through(redis_server.url))
    backend.execute([Add("n", 1)])
    backend.execute([Add("n", 1)])
    lost = proxy.drop_requests(matching=b"EVALSHA")
    with pytest.raises(OutcomeUnknown, match="'n'"):
        backend.execute([Add("n", 1, op=OP)])
    assert lost.is_set()
    assert total(backend) == 2


def test_lost_reply_of_a_read_or_a_lease_is_asked_for_again(
    make_backend: MakeBackend, proxy: TcpProxy, redis_server: HasUrl
) -> None:
    backend = make_backend(URL=proxy.through(redis_server.url))
    backend.execute([Write("v", b"x")])
    proxy.drop_replies(matching=b"EVALSHA")
    assert total(backend, "v") == b"x"
    lost = proxy.drop_replies(matching=b"EVALSHA")
    (first,) = backend.execute([Acquire("l", "n/1", 10**9)])
    assert lost.is_set()
    assert backend.execute([Acquire("l", "n/1", 10**9)])[0].token == first.token


def test_connections_that_died_while_idle_cost_nothing(
    make_backend: MakeBackend, proxy: TcpProxy, redis_server: HasUrl
) -> None:
    backend = make_backend(URL=proxy.through(redis_server.url))
    for expected in range(1, 4):
        assert backend.execute([Add("n", 1, op=OP)])[0].data == expected
        proxy.cut()


async def test_connections_that_died_while_idle_cost_nothing_on_a_loop(
    make_backend: MakeBackend, proxy: TcpProxy, redis_server: HasUrl
) -> None:
    backend = make_backend(URL=proxy.through(redis_server.url))
    (added,) = await backend.aexecute([Add("n", 1, op=OP)])
    proxy.cut()
    (again,) = await backend.aexecute([Add("n", 1, op=OP[::-1])])
    assert (added.data, again.data) == (1, 2)


def test_unreachable_server_is_said_in_time(make_backend: MakeBackend, proxy: TcpProxy, redis_server: HasUrl) -> None:
    backend = make_backend(URL=proxy.through(redis_server.url))
    backend.execute([Add("n", 1)])
    proxy.refuse()
    with time_limit(backend, 0.3), pytest.raises(Unavailable, match=r"cannot be reached.*Nothing was changed"):
        backend.execute([Add("n", 1, op=OP)])
    proxy.accept()
    assert backend.execute([Add("n", 1, op=OP)])[0].data == 2


def test_silent_server_is_an_unknown_outcome_in_time(
    make_backend: MakeBackend, proxy: TcpProxy, redis_server: HasUrl
) -> None:
    backend = make_backend(URL=proxy.through(redis_server.url))
    backend.execute([Add("n", 1)])
    proxy.blackhole()
    with time_limit(backend, 0.5), pytest.raises(OutcomeUnknown):
        backend.execute([Add("n", 1, op=OP)])
    proxy.heal()
    assert total(backend) == 1


def test_change_waits_for_a_replica_to_become_primary(make_backend: MakeBackend) -> None:
    with RedisServer(appendonly=False) as server:
        backend = make_backend(URL=server.url)
        backend.execute([Add("n", 1)])
        command(server, "REPLICAOF", "127.0.0.1", str(DEAD_PORT))
        with two_attempts(), pytest.raises(Unavailable, match="read only"):
            backend.execute([Add("n", 1, op=OP)])
        promotion = threading.Timer(0.1, lambda: command(server, "REPLICAOF", "NO", "ONE"))
        promotion.start()
        assert backend.execute([Add("n", 1, op=OP)])[0].data == 2
        promotion.join()
        backend.close()


def test_change_follows_a_host_name_to_the_new_primary(make_backend, redis_server):
    with RedisServer(appendonly=False) as old, TcpProxy("127.0.0.1", old.port) as name:
        backend = make_backend(URL=name.through(old.url))
        backend.execute([Add("n", 1)])
        command(old, "REPLICAOF", "127.0.0.1", DEAD_PORT)
        name.lead_to(urlsplit(redis_server.url).port)
        with two_attempts():
            backend.execute([Add("n", 5)])
    assert total(make_backend()) == 5


def test_server_that_lacks_replicas_is_unavailable(make_backend):
    with RedisServer(appendonly=False, extra=["--min-replicas-to-write", "1"]) as server:
        with two_attempts(), pytest.raises(Unavailable, match="NOREPLICAS"):
            make_backend(URL=server.url).execute([Add("n", 1)])


def test_unreadable_reply_is_treated_as_lost(make_backend, redis_server):
    spoiled = []

    def spoil(reply):
        return spoiled.pop() if spoiled and reply.startswith(b"$") else reply

    with rewriting("127.0.0.1", urlsplit(redis_server.url).port, spoil) as port:
        backend = make_backend(URL=f"redis://127.0.0.1:{port}")
        backend.execute([Add("n", 1)])
        spoiled.append(b"$1\r\n?\r\n")
        assert backend.execute([Add("n", 1, op=OP)])[0].data == 2
    assert not spoiled


def test_full_server_is_said_at_once(make_backend: MakeBackend) -> None:
    with RedisServer(appendonly=False) as server:
        backend = make_backend(URL=server.url, timeout=FOR_EVER)
        backend.execute([Write("v", b"x")])
        command(server, "CONFIG", "SET", "maxmemory", "1")
        for change in (Write("v", b"y"), Write("w", 1), Add("n", 1)):
            with pytest.raises(Unavailable, match="does not accept writes"):
                backend.execute([change])
        assert total(backend, "v") == b"x"
        command(server, "CONFIG", "SET", "maxmemory", "0")
        backend.close()


def test_full_server_keeps_the_locks_that_are_held_and_lets_values_be_deleted(make_backend: MakeBackend) -> None:
    with RedisServer(appendonly=False) as server:
        backend = make_backend(URL=server.url)
        held, other = backend.execute([Acquire("a", "n/1", 10**9), Acquire("b", "n/1", 10**9)])
        backend.execute([Write("v", b"x")])
        command(server, "CONFIG", "SET", "maxmemory", "1")
        with pytest.raises(Unavailable, match="does not accept writes"):
            backend.execute([Acquire("c", "n/1", 10**9)])
        renewed, broken = backend.execute([Renew("a", "n/1", held.token, 10**8), Break("b", other.token)])
        assert (renewed.status, renewed.left, broken.existed) == (Status.APPLIED, 10**8, True)
        assert backend.execute([Release("a", "n/1", held.token)])[0].existed
        assert backend.execute([Delete("v")])[0].existed
        late = make_backend(URL=server.url)  # it has to find out that the layout is its own
        assert not late.execute([Read("v")])[0].existed
        late.close()
        backend.close()


def test_missing_permission_is_explained_with_the_rules_that_are_needed(make_backend: MakeBackend) -> None:
    with RedisServer(appendonly=False) as server:
        url = server.url.replace("redis://", "redis://app:pw@")
        needed = make_backend(key_prefix="shop").keys.acl.split()
        assert needed[0] == "~{shop:*"
        too_few = [], ["~*", "+@all"], ["~{other:*", "&*", "+@all"], ["~*", "&*", "+get", "+set", "+ping"]
        for rules in (*too_few, [*needed, "-@hash"]):
            command(server, "ACL", "SETUSER", "app", "reset", "resetchannels", "on", ">pw", "+ping", *rules)
            with pytest.raises(Unavailable, match=r"permission.*ACL SETUSER <name> ~\{shop:\* &\* \+@all"):
                make_backend(URL=url, key_prefix="shop").execute([Add("n", 1)])
        command(server, "ACL", "SETUSER", "app", "reset", "on", ">pw", *needed)
        assert make_backend(URL=url, key_prefix="shop").execute([Add("n", 1)])[0].data == 1


async def test_wrong_password_is_said_at_once(make_backend: MakeBackend) -> None:
    with RedisServer(appendonly=False, password="right") as server:
        assert make_backend(URL=server.url).execute([Add("n", 1)])[0].data == 1
        for url in (server.url.replace("right", "wrong"), server.url.replace(":right@", "")):
            backend = make_backend(URL=url, timeout=FOR_EVER)
            with pytest.raises(Unavailable, match="credentials"):
                backend.execute([Add("n", 1)])
            with pytest.raises(Unavailable, match="credentials"):
                await backend.aexecute([Add("n", 1)])


def test_key_of_another_program_is_left_alone(make_backend: MakeBackend, redis_server: HasUrl) -> None:
    backend = make_backend()
    command(redis_server, "SET", backend.keys.entry("n"), "mine")
    for change in (Add("n", 1), Write("n", b"x"), Read("n")):
        with pytest.raises(DRefError, match="WRONGTYPE") as raised:
            backend.execute([change])
        assert not isinstance(raised.value, Unavailable)
    assert command(redis_server, "GET", backend.keys.entry("n")) == b"mine"


def test_additions_are_taken_back_when_an_entry_is_not_ours(make_backend: MakeBackend, redis_server: HasUrl) -> None:
    backend = make_backend()
    backend.execute([Add("a", 1)])
    assert backend.slot("a") is None, "any two names may be changed in one step"
    command(redis_server, "HSET", backend.keys.entry("b"), "v", "1", "i", "no number")
    with pytest.raises(DRefError, match="not an integer"):
        backend.execute([Add("a", 1), Add("b", 1)])
    assert total(backend, "a") == 1


def test_replicas_are_waited_for(make_backend: MakeBackend) -> None:
    with RedisServer(appendonly=False, extra=["--repl-diskless-sync-delay", "0"]) as primary:
        backend = make_backend(URL=primary.url, WAIT_REPLICAS=1)
        with short_wait_for_replicas(), pytest.raises(OutcomeUnknown, match="0 of 1 replicas"):
            backend.execute([Add("n", 1, op=OP)])
        with short_wait_for_replicas(), pytest.raises(OutcomeUnknown, match="0 of 1 replicas"):
            backend.execute([Acquire("l", "n/1", 10**9)])
        command(primary, "SCRIPT", "FLUSH")
        with short_wait_for_replicas(), pytest.raises(OutcomeUnknown, match="within 200 ms"):
            backend.execute([Add("a", 1), Add("b", 1)])
        with short_wait_for_replicas():
            assert backend.execute([Write("a", 2, expect=0)])[0].status is Status.CONFLICT
        with RedisServer(appendonly=False, extra=["--replicaof", "127.0.0.1", str(primary.port)]):
            patient = make_backend(URL=primary.url, WAIT_REPLICAS=1)
            assert patient.execute([Write("v", b"x", op=OP)])[0].status is Status.APPLIED
            assert patient.execute([Add("n", 1, op=OP)])[0].data == 2
            assert patient.execute([Release("l", "n/1")])[0].existed
            assert total(patient) == 2


def test_change_whose_reply_was_lost_is_not_proven_while_no_replica_has_it(make_backend: MakeBackend) -> None:
    with (
        RedisServer(appendonly=False, extra=["--repl-diskless-sync-delay", "0"]) as primary,
        RedisServer(appendonly=False, extra=["--replicaof", "127.0.0.1", str(primary.port)]) as replica,
        TcpProxy("127.0.0.1", primary.port) as between,
    ):
        backend = make_backend(URL=between.through(primary.url), WAIT_REPLICAS=1)
        assert backend.execute([Add("n", 1, op=OP)])[0].data == 1  # now the replica follows
        between.drop_replies(matching=b"EVAL")
        assert backend.execute([Add("n", 1, op=b"answered")])[0].data == 2
        replica.pause()
        try:
            between.drop_replies(matching=b"EVAL")
            with short_wait_for_replicas(), pytest.raises(OutcomeUnknown):
                backend.execute([Add("n", 1, op=b"unproven")])
        finally:
            replica.resume()


def test_change_is_not_called_unapplied_because_the_server_refuses_to_wait_for_replicas(
    make_backend: MakeBackend, redis_server: HasUrl
) -> None:
    user = "no-wait"
    command(redis_server, "ACL", "SETUSER", user, "on", ">pw", "~*", "&*", "+@all", "-wait")
    try:
        url = redis_server.url.replace("redis://", f"redis://{user}:pw@")
        backend = make_backend(URL=url, WAIT_REPLICAS=1)
        with pytest.raises(OutcomeUnknown, match=r"applied on the primary.*wait"):
            backend.execute([Add("n", 1, op=OP)])
        assert total(backend) == 1
    finally:
        command(redis_server, "ACL", "DELUSER", user)
