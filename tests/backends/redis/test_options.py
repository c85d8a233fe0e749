"""Where the connection comes from, and what the checks say about it."""

import re
import subprocess
import sys
import traceback
from functools import partial
from typing import Any
from urllib.parse import urlsplit

import pytest
import redis
from django.core.checks import CheckMessage
from django.core.exceptions import ImproperlyConfigured

from dref_django.backends import get_backend
from dref_django.backends.base import Params
from dref_django.backends.redis import RedisBackend
from dref_django.backends.redis.options import Server
from dref_django.core.commands import Add
from dref_django.exceptions import Unavailable
from tests.backends.redis.conftest import MakeBackend, command
from tests.settings import NOWHERE_REDIS
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.rewriting import rewriting
from tests.support.servers import HasUrl, RedisServer

DJANGO_REDIS = "django_redis.cache.RedisCache"


def server_of(**options: Any) -> Server:
    return RedisBackend(Params(options=options)).server


def set_caches(settings: Any, **caches: dict[str, Any]) -> None:
    settings.CACHES = caches


@pytest.mark.parametrize(
    ("options", "sentence"),
    [
        ({"ULR": "redis://x"}, r"no option 'ULR'.*The options are URL, CACHE_ALIAS"),
        ({"URL": "http://x"}, r"the Redis URL is invalid.*redis://host:6379/1"),
        ({"URL": "redis://x", "CACHE_ALIAS": "redis"}, "both URL and CACHE_ALIAS"),
        ({"CACHE_ALIAS": "none"}, "CACHES has no 'none'"),
        ({}, "locmem.LocMemCache, not on Redis. Set DREF_BACKEND = .*URL.*or CACHE_ALIAS"),
        ({"URL": "redis://x", "MAX_CONNECTIONS": 0}, "MAX_CONNECTIONS.*at least 1"),
        ({"URL": "redis://x", "MAX_CONNECTIONS": "five"}, "MAX_CONNECTIONS.*not 'five'"),
        ({"URL": "redis://x", "WAIT_REPLICAS": -1}, "WAIT_REPLICAS.*at least 0"),
        ({"URL": "redis://x", "CLUSTER": True, "WAIT_REPLICAS": 1}, "not on a cluster"),
        ({"URL": "redis://x/2", "CLUSTER": True}, "only database 0"),
        ({"URL": "redis://x", "CLUSTER": True, "DB": 2}, "only database 0"),
        ({"URL": "redis://x", "SENTINELS": "localhost"}, r"SENTINELS must be a list of \(host, port\)"),
        ({"URL": "redis://x", "CLIENT_KWARGS": {"retry": 3}}, "may not set 'retry'"),
        ({"URL": "rediss://x?ssl_ca_cert=a"}, "no argument 'ssl_ca_cert'; they accept ssl_ca_certs"),
        ({"URL": ["redis://x", "redis://y"]}, "Add 'CLUSTER': True"),
        ({"URL": ["redis://x", "y"], "CLUSTER": True}, "the Redis URL is invalid"),
    ],
)
def test_wrong_options_are_explained(options: dict[str, Any], sentence: str) -> None:
    with pytest.raises(ImproperlyConfigured, match=sentence):
        RedisBackend(Params(options=options))


@pytest.mark.parametrize(
    "options",
    [
        {"SENTINELS": [("127.0.0.1", 26379, "sesame")]},
        {"SENTINELS": ("127.0.0.1", 26379, "sesame")},
        {"SENTINELS": [("127.0.0.1:26379", "sesame")]},
        {"SENTINELS": "127.0.0.1:26379:sesame"},
        {"URL": [("127.0.0.1", 26379, "sesame")]},
        {"DB": "redis://:sesame@127.0.0.1/1"},
    ],
)
def test_no_error_quotes_a_misplaced_password(options: dict[str, Any]) -> None:
    with pytest.raises(ImproperlyConfigured) as raised:
        server_of(**{"URL": NOWHERE_REDIS, **options})
    assert "sesame" not in "".join(traceback.format_exception(raised.value))


def test_error_about_the_whole_setting_quotes_no_sentinel(settings) -> None:
    settings.DREF_BACKEND = {"OPTIONS": {"SENTINELS": [("127.0.0.1", 26379, "sesame")]}}
    with pytest.raises(ImproperlyConfigured, match="the key 'BACKEND'") as raised:
        get_backend()
    assert "sesame" not in str(raised.value)


def test_url_is_taken_apart() -> None:
    server = server_of(URL="rediss://me:secret@example.org:7000/3?ssl_cert_reqs=none")
    assert (server.tls, server.database, server.cluster) == (True, 3, False)
    assert server.arguments["username"] == "me"
    assert server.where == "Redis at rediss://example.org:7000/3"
    assert server_of(URL="unix:///run/redis.sock?db=2").where == "Redis at unix:///run/redis.sock?db=2"


def test_django_redis_alias_gives_the_parameters_and_not_its_pool(settings: Any) -> None:
    set_caches(
        settings,
        default={
            "BACKEND": DJANGO_REDIS,
            "LOCATION": ["rediss://primary:7000/1", "rediss://replica:7000/1"],
            "OPTIONS": {
                "USERNAME": "me",
                "PASSWORD": "secret",
                "SOCKET_TIMEOUT": 77,
                "CONNECTION_POOL_KWARGS": {"ssl_cert_reqs": "none", "max_connections": 7, "retry_on_timeout": True},
            },
        },
    )
    server = server_of()
    assert dict(server.arguments) == {
        "host": "primary",
        "port": 7000,
        "db": 1,
        "username": "me",
        "password": "secret",
        "ssl_cert_reqs": "none",
    }
    assert server.tls
    assert server_of(DB=5).database == 5


def test_alias_of_djangos_own_redis_cache_gives_its_parameters(settings: Any) -> None:
    set_caches(
        settings,
        default={
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": "redis://primary:7000;redis://replica:7000",
            "OPTIONS": {"db": 3, "username": "me", "password": "secret", "pool_class": "redis.BlockingConnectionPool"},
        },
    )
    server = server_of()
    assert dict(server.arguments) == {
        "host": "primary",
        "port": 7000,
        "db": 3,
        "username": "me",
        "password": "secret",
    }


@pytest.mark.parametrize("cache", [DJANGO_REDIS, "django.core.cache.backends.redis.RedisCache"])
def test_either_cache_leads_to_the_server(
    settings: Any, make_backend: MakeBackend, redis_server: HasUrl, cache: str
) -> None:
    set_caches(settings, fast={"BACKEND": cache, "LOCATION": redis_server.url})
    backend = make_backend(CACHE_ALIAS="fast", DB=1)
    assert backend.execute([Add("n", 1)])[0].data == 1
    assert make_backend().execute([Add("n", 1)])[0].data == 1  # database 0 is another one


def test_sentinels_of_a_django_redis_alias_are_asked(settings: Any) -> None:
    set_caches(
        settings,
        default={
            "BACKEND": DJANGO_REDIS,
            "LOCATION": "redis://mymaster/2",
            "OPTIONS": {
                "CLIENT_CLASS": "django_redis.client.SentinelClient",
                "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory",
                "SENTINELS": [("one", 26379), ("two", 26379)],
                "SENTINEL_KWARGS": {"password": "s"},
                "PASSWORD": "secret",
            },
        },
    )
    server = server_of()
    assert (server.service, server.database) == ("mymaster", 2)
    assert server.sentinels == (("one", 26379), ("two", 26379))
    assert (dict(server.sentinel_arguments), server.arguments["password"]) == ({"password": "s"}, "secret")
    assert "host" not in server.arguments


def test_missing_package_names_the_extra() -> None:
    program = (
        "import sys; sys.modules['redis'] = None\n"
        "from django.core.exceptions import ImproperlyConfigured\n"
        "try:\n    import dref_django.backends.redis\n"
        "except ImproperlyConfigured as error:\n    print(error)\n"
    )
    answer = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert "pip install 'dref-django[redis]'" in answer.stdout


def by_id(messages: list[CheckMessage]) -> dict[str, CheckMessage]:
    return {str(message.id): message for message in messages}


def test_check_finds_nothing_where_all_is_well(make_backend: MakeBackend) -> None:
    with RedisServer() as server:
        assert make_backend(URL=server.url).check() == []


def test_check_warns_of_a_database_that_clear_would_empty(
    settings: Any, make_backend: MakeBackend, redis_server: HasUrl
) -> None:
    port = urlsplit(redis_server.url).port
    set_caches(
        settings,
        default={"BACKEND": DJANGO_REDIS, "LOCATION": redis_server.url},
        builtin={"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": f"redis://localhost:{port}/1"},
        other={"BACKEND": "django.core.cache.backends.locmem.LocMemCache"},
    )
    shared = by_id(make_backend(CACHE_ALIAS="default").check())["dref.W021"]
    assert "'default'" in shared.msg
    assert "'DB': 2" in str(shared.hint)  # 1 is the other cache's
    assert "'builtin'" in by_id(make_backend(CACHE_ALIAS="default", DB=1).check())["dref.W021"].msg
    assert "dref.W021" not in by_id(make_backend(CACHE_ALIAS="default", DB=2).check())


def test_check_warns_of_eviction_and_of_a_missing_append_only_file(make_backend: MakeBackend) -> None:
    with RedisServer(appendonly=False) as server:
        command(server, "CONFIG", "SET", "save", "3600 1")  # Redis 6.2 ignores a second --save after an empty one
        command(server, "CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
        messages = by_id(make_backend(URL=server.url).check())
        assert set(messages) == {"dref.W022", "dref.I023"}
        assert "allkeys-lru" in messages["dref.W022"].msg


@pytest.mark.parametrize(
    ("hidden", "denied", "ids"),
    [
        (rb"redis_version|maxmemory_policy|maxclients", [], ["dref.W022"]),
        (rb"maxmemory_policy", ["-config"], []),
        (rb"maxclients", ["-config"], ["dref.W022"]),
        (rb"maxclients", ["-info"], ["dref.E020"]),
    ],
)
def test_check_and_facts_use_what_a_managed_server_reveals(make_backend, hidden, denied, ids):
    with (
        RedisServer(extra=["--maxmemory-policy", "allkeys-lru"]) as server,
        rewriting("127.0.0.1", server.port, partial(re.sub, hidden, lambda field: field[0].upper())) as port,
    ):
        command(server, "ACL", "SETUSER", "default", *denied)
        backend = make_backend(URL=f"redis://127.0.0.1:{port}")
        assert [message.id for message in backend.check()] == ids
        assert ("role" in backend.facts()) is (denied != ["-info"])


def test_evictions_under_a_policy_that_spared_lasting_values_are_not_counted(make_backend):
    with RedisServer(appendonly=False, extra=["--maxmemory-policy", "volatile-lru"]) as server:
        backend = make_backend(URL=server.url)
        assert (backend.evictions(), backend.warnings(PATIENCE)) == ({}, ())
        command(server, "SET", "cache", "x", "EX", "3600")
        command(server, "CONFIG", "SET", "maxmemory", "1")
        wait_until(lambda: not command(server, "EXISTS", "cache"), "the eviction", PATIENCE)
        command(server, "CONFIG", "SET", "maxmemory-policy", "noeviction")
        assert backend.evictions() == {}
        command(server, "ACL", "SETUSER", "default", "-info")
        assert backend.warnings(PATIENCE) == ()
    with pytest.raises(Unavailable):
        backend.evictions()


def test_check_multiplies_the_connections_by_the_number_of_workers(
    make_backend: MakeBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    with RedisServer(extra=["--maxclients", "300"]) as server:
        assert make_backend(URL=server.url).check() == []
        monkeypatch.setenv("WEB_CONCURRENCY", "4")
        (message,) = make_backend(URL=server.url).check()
        assert message.id == "dref.W025"
        assert "300 clients, and 4 worker processes (WEB_CONCURRENCY) may open 408" in message.msg
        assert make_backend(URL=server.url, MAX_CONNECTIONS=8).check() == []


def test_check_reports_a_server_that_is_not_there(make_backend: MakeBackend) -> None:
    (message,) = make_backend(URL=NOWHERE_REDIS).check()
    assert message.id == "dref.E020"
    assert NOWHERE_REDIS in message.msg


def test_tls_is_on_however_it_was_asked_for(settings: Any) -> None:
    assert server_of(URL="redis://x", CLIENT_KWARGS={"ssl": True}).tls
    for url, pool in ("redis://x", {"connection_class": redis.SSLConnection}), ("rediss://x", {"ssl": False}):
        set_caches(
            settings, default={"BACKEND": DJANGO_REDIS, "LOCATION": url, "OPTIONS": {"CONNECTION_POOL_KWARGS": pool}}
        )
        assert server_of().tls


@pytest.mark.parametrize("url", ["redis://:secret@x:port/1", "redis://me:secret/2@x/1", "reds://x?password=secret"])
def test_invalid_url_does_not_show_its_password(url: str) -> None:
    with pytest.raises(ImproperlyConfigured) as raised:
        server_of(URL=url)
    assert "secret" not in str(raised.value)


def test_name_of_a_sentinel_primary_keeps_its_capitals() -> None:
    assert server_of(URL="redis://me:secret@MyPrimary:1/2", SENTINELS=[("x", 1)]).service == "MyPrimary"


@pytest.mark.parametrize(
    "address",
    ["sentinel://:secret@one:1", "redis://me:a@secret\n@one:1", "secret@one:1", ("sentinel://:secret@one", 1)],
)
def test_password_in_a_sentinels_address_is_masked(address):
    server = server_of(URL="redis://shop/0", SENTINELS=[address, "two:2"])
    assert "secret" not in f"{server.where} {server!r}"
    assert server.sentinels == (("***@one", 1), ("two", 2))


def test_cluster_has_several_seeds_from_urls_or_from_the_cache(settings):
    urls = ["redis://one:7000", "redis://two"]
    set_caches(settings, default={"BACKEND": DJANGO_REDIS, "LOCATION": urls})
    for server in server_of(CLUSTER=True), server_of(URL=urls, CLUSTER=True):
        assert (server.cluster, server.seeds) == (True, (("one", 7000), ("two", 6379)))


def test_django_valkey_cache_is_read_like_django_redis(settings):
    cache = {"BACKEND": "django_valkey.cache.ValkeyCache", "LOCATION": "valkeys://x/2", "OPTIONS": {"PASSWORD": "pw"}}
    set_caches(settings, default=cache)
    server = server_of()
    assert (server.where, server.arguments["password"]) == ("Redis at rediss://x:6379/2", "pw")


def test_new_process_reaches_a_cluster_whose_first_seed_is_down(make_backend, redis_cluster):
    urls = [NOWHERE_REDIS, redis_cluster.url]
    assert make_backend(URL=urls, CLUSTER=True).execute([Add("n", 1)])[0].data == 1
