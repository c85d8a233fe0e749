"""Backends configured from the environment: URLs, and numbers, booleans and lists as text."""

import traceback
from datetime import timedelta

import pytest
from django.core.exceptions import ImproperlyConfigured

from dref_django import Counter, backends
from dref_django.backends import Params
from dref_django.backends import settings as conf
from dref_django.backends.raft import options as raft
from dref_django.backends.redis import options as redis


def parsed(value):
    return conf.parse("default", value)


@pytest.mark.parametrize("text", ["redis", "Redis", " REDIS\r\n", '"redis"', "valkey"])
def test_spellings_of_a_short_name(text):
    assert parsed(text) == parsed("redis")


def test_numbers_may_be_text_and_times_a_timedelta():
    entry = {"TIMEOUT": "2.5\n", "HEARTBEAT": timedelta(minutes=1), "MAX_VALUE_SIZE": "99", "CODEC": "JSON "}
    assert parsed({"BACKEND": "memory", **entry}).params == Params(
        timeout=2.5, heartbeat=60, max_value_size=99, codec="json"
    )


def test_prefix_with_a_line_end_is_kept_with_a_warning(caplog):
    backend = backends.make_backend(parsed({"BACKEND": "memory", "KEY_PREFIX": "shop\r"}))
    backend.close()
    assert backend.params.key_prefix == "shop\r"
    assert "KEY_PREFIX 'shop\\r' has" in caplog.text


@pytest.mark.parametrize(
    ("url", "kind", "options"),
    [
        ("redis://:pw@host/1", "redis", {"URL": "redis://:pw@host/1"}),
        ('"REDISS://:Pw@host"\r\n', "redis", {"URL": "rediss://:Pw@host"}),
        ("unix:///run/redis.sock?db=1", "redis", {"URL": "unix:///run/redis.sock?db=1"}),
        ("memory://", "memory", {}),
        ("raft:///var/dref", "raft", {"DATA_DIR": "/var/dref"}),
        ("raft://a:1,[::1]:2?voters=3", "raft", {"NODES": "a:1,[::1]:2", "VOTERS": "3"}),
    ],
)
def test_url_names_a_back_end(url, kind, options):
    assert parsed(url) == parsed({"BACKEND": url}) == parsed({"BACKEND": kind, "OPTIONS": options})


def test_url_sets_keys_beside_those_of_the_dict():
    assert parsed({"BACKEND": "memory://?key_prefix=shop", "TIMEOUT": 2}).params == Params(key_prefix="shop", timeout=2)


def test_url_of_postgres_selects_its_alias(settings):
    database = settings.DATABASES["pg"]
    url = f"postgres://u:pw@{database['HOST']}:{database['PORT']}/{database['NAME']}"
    assert parsed(url) == parsed({"BACKEND": "postgres", "OPTIONS": {"DATABASE_ALIAS": "pg"}})


def test_url_reaches_the_server(settings, redis_server, request):
    settings.DREF_BACKEND = "memory"
    settings.DREF_BACKENDS = {"fast": f"{redis_server.url}?key_prefix=by-url&timeout=60"}
    settings.DREF_TEST_BACKEND = None
    visits = Counter("visits", using="fast")
    request.addfinalizer(visits.delete)
    assert visits.increment() == 1
    assert type(backends.get_backend("fast")).__name__ == "RedisBackend"


@pytest.mark.parametrize(
    ("value", "cause"),
    [
        ("rediz://:sesame@host/0", "begin with rediz://"),
        ("redis:/:sesame@127.0.0.1/0", "not a known backend"),
        ("user:sesame@127.0.0.1", "not a known backend"),
        ("redis://:sesame@host/0?keyprefix=shop", "Write key_prefix"),
        ("redis://:sesame@host/0?socket_timeout=1&wait_replica=1", "Write wait_replicas"),
        ({"BACKEND": "redis", "OPTIONS": {"CACHE_ALIAS": "redis://:sesame@host"}}, "CACHES has no"),
        ("redis://:sesame/x@host/0", "Percent-encode"),
        ("redis://sesame:1#x@host/0", "Percent-encode"),
        ("redis://sesame:1?x@host/0", "Percent-encode"),
        ("redis://:[sesame@host/0", "host or port"),
        ("redis://:sesame@host:port/0", "URL is invalid"),
        ("redis://:sesame@host/one", "number of a database"),
        ("postgres://u:sesame@host/other", "No alias of DATABASES"),
        ("postgres://u:sesame", "host or port"),
        ("raft://:sesame@host", "no user or password"),
        ({"URL": "redis://:sesame@host"}, "key 'BACKEND'"),
        (["redis://:sesame@host"], "key 'BACKEND'"),
        ({"BACKEND": "redis", "OPTIONS": "redis://:sesame@host"}, "must be a Mapping"),
        ({"BACKEND": "redis://:sesame@host", "OPTIONS": {"URL": "redis://other"}}, "sets URL both"),
    ],
)
def test_mistake_names_the_cause_and_never_the_password(value, cause):
    with pytest.raises(ImproperlyConfigured, match=cause) as raised:
        backends.make_backend(parsed(value))
    assert "sesame" not in "".join(traceback.format_exception(raised.value))


def test_url_in_place_of_a_database_alias_is_not_shown():
    backend = backends.make_backend(parsed({"BACKEND": "postgres", "OPTIONS": {"DATABASE_ALIAS": "pg://u:sesame@h"}}))
    (message,) = backend.check()
    assert "DATABASES has no" in message.msg
    assert "sesame" not in message.msg


def test_query_may_have_the_arguments_of_redis_py():
    url = "redis://host/1?socket_timeout=1&retry_on_timeout=true&health_check_interval=5&client_name=a&protocol=3&db=1"
    assert parsed(url) == parsed({"BACKEND": "redis", "OPTIONS": {"URL": url}})


class TestRedis:
    def read(self, **options):
        return redis.read_options(Params(options={"URL": "redis://host", **options}))

    def test_booleans_and_numbers_may_be_text(self):
        text = self.read(
            URL='"redis://host"\n', CLUSTER="False", DB="2", CLIENT_KWARGS={"ssl": "no", "socket_keepalive": "0"}
        )
        assert text == self.read(DB=2, CLIENT_KWARGS={"socket_keepalive": False})

    def test_url_sets_options(self):
        options = redis.read_options(parsed("redis://host?cluster=false&max_connections=7&ssl=False").params)
        assert (options.server.cluster, options.server.tls, options.max_connections) == (False, False, 7)

    def test_lists_may_be_text(self):
        assert self.read(URL="redis://a:1, redis://b:2", CLUSTER="yes").server.seeds == (("a", 1), ("b", 2))
        assert self.read(URL="redis://:x,y@a").server.arguments["password"] == "x,y"
        assert self.read(SENTINELS="a:1,[::1]:2").server.sentinels == (("a", 1), ("::1", 2))


class TestRaft:
    def read(self, tmp_path, **environment):
        return raft.read_options(Params(options={"ROLE": "Auto\n"}), {"DREF_DATA_DIR": str(tmp_path), **environment})

    @pytest.mark.parametrize(
        "text",
        ['"a:1,b"', "'a:1', 'b'", '["a:1", "b"]', "[a:1, b]", "('a:1', 'b')", "a:1,b,", "a:1\r\nb\r\n", " a:1 , b "],
    )
    def test_spellings_of_addresses(self, tmp_path, text):
        assert self.read(tmp_path, DREF_NODE_ADDRESSES=text, DREF_PORT='"2"\r').nodes == ("a:1", "b:2")

    def test_semicolons_are_no_separators(self, tmp_path):
        with pytest.raises(ImproperlyConfigured, match="separate addresses with commas"):
            self.read(tmp_path, DREF_NODE_ADDRESSES="a:1;b;")

    def test_addresses_in_brackets_are_no_list(self, tmp_path):
        assert self.read(tmp_path, DREF_NODE_ADDRESSES="[::1],[::2]").nodes == ("[::1]:8082", "[::2]:8082")

    @pytest.mark.parametrize("text", ["a b", '"a,b', "http://a:1", '{"a"}'])
    def test_what_is_no_host_is_refused(self, tmp_path, text):
        with pytest.raises(ImproperlyConfigured, match="DREF_NODE_ADDRESSES contains"):
            self.read(tmp_path, DREF_NODE_ADDRESSES=text)

    def test_folder_in_quotes(self, tmp_path):
        assert self.read(tmp_path, DREF_DATA_DIR=f'"{tmp_path}"').data_dir == tmp_path
