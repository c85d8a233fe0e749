"""Where the cache connects, the backend connects: settings as hosted services give them, on a local server."""

import asyncio
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
import redis
from django.core.cache.backends.redis import RedisCache
from django.utils.module_loading import import_string
from django_redis.pool import ConnectionFactory
from redis.backoff import NoBackoff
from redis.retry import Retry

from dref_django.backends.redis import connection, pools
from dref_django.backends.retry import NotSent, ReplyLost
from dref_django.core.commands import Add
from dref_django.exceptions import Unavailable
from tests.backends.deadlines import two_attempts
from tests.backends.redis.certificates import TLS
from tests.backends.redis.conftest import command
from tests.support.listening import Listening, until
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import ROOT
from tests.support.servers import RedisServer, free_port

DJANGO = "django.core.cache.backends.redis.RedisCache"
DJANGO_REDIS = "django_redis.cache.RedisCache"
CA = TLS / "ours-ca.pem"
TOKEN = SimpleNamespace(current="")


class MeasuredCache(RedisCache):
    """As django-prometheus has one."""


class Tokens(redis.CredentialProvider):
    def get_credentials(self):
        return "robot", TOKEN.current


class AsyncTokens(Tokens):
    async def get_credentials_async(self):
        return "robot", TOKEN.current


def pool(**arguments):
    return {"CONNECTION_POOL_KWARGS": arguments}


SETTINGS = {
    "Heroku": (DJANGO, "rediss://:pw@{tls}", {"ssl_cert_reqs": None}),
    "Heroku with django-redis": (DJANGO_REDIS, "rediss://:pw@{tls}", pool(ssl_cert_reqs=None)),
    "no verification, by the URL": (DJANGO, "rediss://:pw@{tls}/1?ssl_cert_reqs=none", {}),
    "no verification, by a constant": (DJANGO, "rediss://:pw@{tls}", {"ssl_cert_reqs": ssl.CERT_NONE}),
    "Memorystore, authority as a file": (DJANGO, "rediss://:pw@{tls}", {"ssl_ca_certs": str(CA)}),
    "Memorystore, authority as text": (DJANGO_REDIS, "rediss://:pw@{tls}", pool(ssl_ca_data=CA.read_text())),
    "Azure access key": (DJANGO_REDIS, "rediss://{tls}", {"PASSWORD": "pw", **pool(ssl_ca_certs=str(CA))}),
    "Azure Entra ID": (DJANGO, "rediss://{tls}", {"credential_provider": AsyncTokens(), "ssl_ca_certs": str(CA)}),
    "ElastiCache IAM": (DJANGO_REDIS, "rediss://{tls}", pool(credential_provider=Tokens(), ssl_ca_certs=str(CA))),
    "user and encoded password": (DJANGO, "redis://shop:p%40%2F%3Aw@{plain}/2", {}),
    "password as bytes": (DJANGO, "redis://{plain}", {"password": b"pw"}),
    "TLS by its class": (
        DJANGO_REDIS,
        "redis://:pw@{tls}",
        pool(connection_class=redis.SSLConnection, ssl_cert_reqs=None),
    ),
    "unix socket": (DJANGO, "unix://:pw@{unix}?db=3", {}),
    "primary and replica": (DJANGO, "redis://:pw@{plain}/1,redis://:pw@{plain}/1", {}),
    "a subclass of the cache": (f"{__name__}.MeasuredCache", "redis://:pw@{plain}", {}),
    "tuned": (
        DJANGO,
        "redis://:pw@{plain}?health_check_interval=1",
        {
            "pool_class": "redis.BlockingConnectionPool",
            "timeout": PATIENCE,
            "max_connections": 5,
            "protocol": 3,
            "retry": Retry(NoBackoff(), 3),
            "socket_keepalive": True,
            "socket_timeout": PATIENCE,
            "client_name": "shop",
        },
    ),
}


@pytest.fixture(scope="module")
def unix():
    """The path of the server's Unix socket. On macOS, pytest's own folders can be too long for it."""
    with tempfile.TemporaryDirectory() as folder:
        yield Path(folder, "r")


@pytest.fixture(scope="module")
def host(unix):
    port = free_port()
    extra = ["--tls-port", str(port), "--tls-auth-clients", "no", "--unixsocket", str(unix)]
    extra += ["--tls-cert-file", str(TLS / "ours.pem"), "--tls-key-file", str(TLS / "ours-key.pem")]
    with RedisServer(appendonly=False, password="pw", extra=extra) as server:
        command(server, "ACL", "SETUSER", "shop", "on", ">p@/:w", "~*", "&*", "+@all")
        addresses = {"plain": f"127.0.0.1:{server.port}", "tls": f"localhost:{port}", "unix": unix}
        host = SimpleNamespace(url=server.url, addresses=addresses)
        issue_token(host)
        yield host


def issue_token(host):
    """The token before it is no longer accepted."""
    TOKEN.current += "t"
    command(host, "ACL", "SETUSER", "robot", "reset", "on", f">{TOKEN.current}", "~*", "&*", "+@all")


def end_all_connections(host):
    for kind in ("normal", "pubsub"):
        command(host, "CLIENT", "KILL", "TYPE", kind)


@contextmanager
def cache_of(settings, kind, location, options):
    settings.CACHES = {"default": {"BACKEND": kind, "LOCATION": location, "OPTIONS": options}}
    cache = import_string(kind)(location, {"OPTIONS": options})
    try:
        yield cache
    finally:
        for each in (cache._cache if isinstance(cache, RedisCache) else ConnectionFactory)._pools.values():
            each.disconnect()
        ConnectionFactory._pools.clear()


@pytest.mark.parametrize("name", SETTINGS)
async def test_back_end_connects_like_the_cache_also_after_credentials_changed(settings, make_backend, host, name):
    kind, location, options = SETTINGS[name]
    location = location.format(**host.addresses)
    with cache_of(settings, kind, location, options):
        backend = make_backend(CACHE_ALIAS="default")
    async with Listening(backend) as listening:
        await listening.feed.subscribe(["n"], [])
        for turn in (1, 2):
            with cache_of(settings, kind, location, options) as cache:
                cache.set("turn", turn)
                assert cache.get("turn") == turn
            await listening.ups(turn)
            assert backend.execute([Add("n", 1)])[0].data == 2 * turn - 1
            assert (await backend.aexecute([Add("n", 1)]))[0].data == 2 * turn
            await until(lambda total=2 * turn: len(listening.heard.notices) == total)
            if turn == 1:
                issue_token(host)
                end_all_connections(host)


async def test_replaced_certificate_file_is_read_by_a_running_process(make_backend, host, tmp_path):
    authority = shutil.copy(TLS / "theirs-ca.pem", tmp_path / "ca.pem")
    url = "rediss://:pw@{tls}".format(**host.addresses)
    backend = make_backend(URL=url, CLIENT_KWARGS={"ssl_ca_certs": str(authority)})
    with two_attempts(), pytest.raises(Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
        await backend.aexecute([Add("n", 1)])
    shutil.copy(CA, tmp_path / "new.pem").replace(authority)
    assert backend.execute([Add("n", 1)])[0].data == 1
    assert (await backend.aexecute([Add("n", 1)]))[0].data == 2


async def test_ended_connection_is_noticed_when_another_socket_has_its_descriptor(make_backend, host):
    backend = make_backend(URL="rediss://:pw@{tls}".format(**host.addresses), CLIENT_KWARGS={"ssl_ca_certs": str(CA)})
    await backend.aexecute([Add("n", 1)])
    (idle,) = backend._loop_pools()._pools[None]._idle
    descriptor = idle._writer.get_extra_info("socket").fileno()
    end_all_connections(host)
    await idle.closed()
    with ExitStack() as stack:
        while stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)).fileno() < descriptor:
            pass
        assert (await backend.aexecute([Add("n", 1)]))[0].data == 2


def with_provider(make_backend, host, provider):
    url = "redis://{plain}".format(**host.addresses)
    return make_backend(URL=url, timeout=FOR_EVER, CLIENT_KWARGS={"credential_provider": provider})


async def test_blocking_provider_holds_up_neither_the_loop_nor_other_calls(make_backend, host, monkeypatch):
    monkeypatch.setattr(pools, "IDLE_SECONDS", FOR_EVER)
    together = threading.Barrier(40, timeout=PATIENCE)  # more than a default executor has threads

    class Slow(Tokens):
        def get_credentials(self):
            together.wait()
            return super().get_credentials()

    backend = with_provider(make_backend, host, Slow())
    replies = await asyncio.gather(*(backend.aexecute([Add("n", 1)]) for _ in range(together.parties)))
    assert sorted(reply.data for (reply,) in replies) == list(range(1, 41))


async def test_async_method_of_a_provider_is_preferred(make_backend, host):
    class OnlyAsync(AsyncTokens):
        get_credentials = None

    assert (await with_provider(make_backend, host, OnlyAsync()).aexecute([Add("n", 1)]))[0].data == 1


async def test_failing_provider_is_named_and_is_no_unknown_outcome(make_backend, host):
    class Broken(Tokens):
        def get_credentials(self):
            raise KeyError("AWS_REGION")

    backend = with_provider(make_backend, host, Broken())
    with pytest.raises(Unavailable, match=r"KeyError: 'AWS_REGION'.*Nothing was changed"):
        backend.execute([Add("n", 1)])
    with pytest.raises(Unavailable, match=r"KeyError: 'AWS_REGION'.*Nothing was changed"):
        await backend.aexecute([Add("n", 1)])


@pytest.mark.parametrize(("seconds", "is_renewed"), [(FOR_EVER, False), (0, True)])
async def test_busy_connection_is_replaced_before_its_token_ends(make_backend, host, monkeypatch, seconds, is_renewed):
    monkeypatch.setattr(pools, "IDLE_SECONDS", FOR_EVER)
    monkeypatch.setattr(connection, "TOKEN_SECONDS", seconds)
    asked = []

    class Counting(Tokens):
        def get_credentials(self):
            asked.append(self)
            return super().get_credentials()

    backend = with_provider(make_backend, host, Counting())
    for _ in range(2):
        asked.clear()
        backend.execute([Add("n", 1)])
        await backend.aexecute([Add("n", 1)])
    assert len(asked) == (2 if is_renewed else 0)


def test_call_on_a_connection_that_lost_its_authentication_may_be_repeated(make_backend, host):
    backend = with_provider(make_backend, host, Tokens())
    backend.execute([Add("n", 1)])
    deadline = time.monotonic() + PATIENCE
    assert backend.run(backend.operations.ask((b"RESET",)), deadline) == [b"RESET"]
    with pytest.raises(NotSent, match="Authentication required"):
        backend.run(backend.operations.ask((b"TIME",)), deadline)
    assert backend.execute([Add("n", 1)])[0].data == 2
    with pytest.raises(ReplyLost):  # the first command of this pipeline has run
        backend.run(backend.operations.ask((b"RESET",), (b"TIME",)), time.monotonic() + PATIENCE)


def test_exception_that_interrupts_a_new_connection_reaches_the_caller(make_backend, host):
    class Interrupted(Tokens):
        def get_credentials(self):
            raise SystemExit

    with pytest.raises(SystemExit):
        with_provider(make_backend, host, Interrupted()).execute([Add("n", 1)])


UNDER_GEVENT = """
from gevent import monkey; monkey.patch_all()
import sys, django, gevent, redis
from django.conf import settings

class Tokens(redis.CredentialProvider):
    def get_credentials(self):
        return ("pw",)

arguments = {"credential_provider": Tokens(), "ssl_cert_reqs": None}
options = {"URL": sys.argv[1], "CLIENT_KWARGS": arguments}
settings.configure(DREF_BACKEND={"BACKEND": "redis", "TIMEOUT": float(sys.argv[2]), "OPTIONS": options})
django.setup()
from dref_django import Counter, watch
gevent.spawn(gevent.sleep, 3600)  # as the socket of a server does, it keeps the hub running
with watch("green.*", timeout=float(sys.argv[2])) as changes:
    gevent.joinall([gevent.spawn(Counter("green.n").increment) for _ in range(5)], raise_error=True)
    print(next(change.value for change in changes if change.value == 5))
"""


@pytest.mark.trial
def test_host_name_tls_and_provider_work_under_gevent(host):
    url = "rediss://{tls}/9".format(**host.addresses)
    program = [sys.executable, "-c", UNDER_GEVENT, url, str(PATIENCE)]
    done = subprocess.run(program, cwd=ROOT, capture_output=True, text=True, check=False, timeout=PATIENCE)
    assert done.stdout == "5\n", done.stderr
