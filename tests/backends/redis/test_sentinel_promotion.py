"""After a promotion, new and running processes use the new primary, while the old one still accepts writes."""

import threading
import time
from contextlib import ExitStack, contextmanager, suppress

import pytest
import redis

from dref_django.backends.redis import sentinel as following
from dref_django.backends.retry import NotSent
from dref_django.core.commands import Add, Read
from tests.backends.redis.sentinels import ask, behind, keep_role
from tests.support.children import Child
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.proxy import TcpProxy
from tests.support.servers import RedisSentinel, RedisServer


@pytest.fixture
def start():
    """Enters a context manager, such as a server, until the end of the test."""
    with ExitStack() as stack:
        yield stack.enter_context


def start_service(start, replicas):
    """Returns a primary and its replicas. Only the first replica can be promoted."""
    primary = start(RedisServer(appendonly=False, extra=["--repl-diskless-sync-delay", "0"]))
    keep_role(primary)
    others = []
    for number in range(replicas):
        priority = "0" if number else "1"
        extra = ["--replicaof", "127.0.0.1", str(primary.port), "--replica-priority", priority]
        others.append(start(RedisServer(appendonly=False, extra=extra)))
    wait_until(lambda: all(ask(each, "ROLE")[3] == "connected" for each in others), "the replicas", PATIENCE)
    return primary, *others


def wait_for_subscriber(sentinel):
    wait_until(lambda: ask(sentinel, "CLIENT", "LIST", "TYPE", "pubsub"), "the subscription", PATIENCE)


def fail_over(sentinel, service, replica):
    """Starts a planned failover, and returns once the Sentinel has promoted `replica`."""

    def begins():
        with suppress(redis.ResponseError):  # it has no recent state of the replica
            return ask(sentinel, "SENTINEL", "FAILOVER", service)

    def is_promoted():
        _, port = ask(sentinel, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", service)
        return int(port) == replica.port

    wait_until(begins, "the failover", PATIENCE)
    wait_until(is_promoted, "the promotion", PATIENCE)


def wait_for_announcement(backend, primary):
    def has_moved():
        with suppress(NotSent):
            return backend.resolve(None, time.monotonic() + PATIENCE) == ("127.0.0.1", primary.port)

    wait_until(has_moved, "the announcement", PATIENCE)


@contextmanager
def another_writer(server):
    """Keeps writing to the server, as a cache does."""
    done = threading.Event()

    def write():
        while not done.wait(0.02):
            ask(server, "INCR", "page")

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def increment(backend):
    return backend.execute([Add("n", 1)])[0].data


@pytest.mark.trial
def test_new_and_running_processes_use_the_new_primary_before_all_replicas_do(start, make_backend):
    old, new, lagging = start_service(start, replicas=2)
    keep_role(lagging)  # so that the failover's leader goes on listing the old primary
    other_old, other_new = start_service(start, replicas=1)
    sentinels = [start(RedisSentinel(shop=old, shop2=other_old)) for _ in range(3)]
    leader = sentinels[0]
    start(another_writer(old))
    running = behind(make_backend, *(each.port for each in sentinels))
    running.execute([Read("n")])
    wait_for_subscriber(leader)

    fail_over(leader, "shop", new)
    wait_for_announcement(running, new)
    assert increment(running) == 1
    with Child("say('value', Counter('n').increment())", running) as child:
        assert child.hears("value") == [2]

    fail_over(leader, "shop2", other_new)
    with Child("import asyncio; say('value', asyncio.run(Counter('n').aincrement()))", running) as child:
        assert child.hears("value") == [3]
    assert increment(running) == 4
    stored = [make_backend(URL=each.url).execute([Read("n")])[0].data for each in (new, old, other_new, other_old)]
    assert stored == [4, None, None, None]


@pytest.mark.trial
def test_stale_sentinel_does_not_lead_a_running_process_back(start, make_backend, monkeypatch):
    monkeypatch.setattr(following, "FAIL_OVER_SECONDS", 0)
    old, new = start_service(start, replicas=1)
    for server in (old, new):
        ask(server, "ACL", "SETUSER", "default", "-publish")  # so that the Sentinels never find each other
        ask(server, "ACL", "SETUSER", "app", "on", ">pw", "~*", "&*", "+@all")
    stale = start(RedisSentinel(shop=old))
    leader = start(RedisSentinel(shop=old))
    backend = make_backend(URL="redis://app:pw@shop/0", SENTINELS=[stale.address, leader.address])
    backend.execute([Read("n")])
    wait_for_subscriber(leader)
    stale.kill()
    fail_over(leader, "shop", new)
    wait_for_announcement(backend, new)
    assert increment(backend) == 1

    keep_role(new)
    stale.start()
    wait_for_subscriber(stale)
    ask(stale, "CLIENT", "KILL", "TYPE", "pubsub")
    wait_for_subscriber(stale)  # the second subscription shows that the process has read the first one's answer
    assert increment(backend) == 2


@pytest.fixture
def sentinel(start):
    (primary,) = start_service(start, replicas=0)
    return start(RedisSentinel(shop=primary))


def test_user_who_may_only_list_the_primaries_finds_one(sentinel, make_backend):
    ask(sentinel, "ACL", "SETUSER", "app", "on", ">pw", "&*", "+sentinel|masters", "+ping", "+subscribe")
    backend = behind(make_backend, sentinel.port, SENTINEL_KWARGS={"username": "app", "password": "pw"})
    assert increment(backend) == 1


def test_sentinels_replies_may_be_decoded(sentinel, make_backend):
    backend = behind(make_backend, sentinel.port, SENTINEL_KWARGS={"decode_responses": True})
    assert increment(backend) == 1


def test_listed_primary_is_not_trusted_if_the_sentinels_second_reply_is_lost(start, sentinel, make_backend):
    proxy = start(TcpProxy("127.0.0.1", sentinel.port))
    backend = behind(make_backend, proxy.port)
    proxy.drop_replies(matching=b"GET-MASTER-ADDR-BY-NAME")
    with pytest.raises(NotSent):
        backend.resolve(None, time.monotonic() + PATIENCE)
    assert increment(backend) == 1


def test_primary_that_was_found_too_late_serves_the_next_call(start, make_backend, monkeypatch):
    sentinel = start(RedisSentinel(shop=start(RedisServer(appendonly=False))))
    backend = make_backend(URL="redis://shop/0", SENTINELS=[sentinel.address])
    ask_sentinels = following.Primary._ask
    deadlines = []

    def ask_past_the_deadline(primary, deadline):
        deadlines.append(deadline)
        return ask_sentinels(primary, time.monotonic() + PATIENCE)

    monkeypatch.setattr(following.Primary, "_ask", ask_past_the_deadline)
    with pytest.raises(NotSent):
        backend.send([Read("n")], None, timeout=0)
    assert backend.execute([Add("n", 1)])[0].data == 1
    assert len(deadlines) == 1
