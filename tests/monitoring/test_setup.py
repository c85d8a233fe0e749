"""With DEBUG off, `migrate` stops for a set-up that loses values. Builds, cron jobs and healthy servers pass."""

import ast
import re
from functools import partial
from pathlib import Path

import pytest
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpResponse

import dref_django
from dref_django import Counter, Limit, backends, client_address, limit
from dref_django.backends import settings as conf
from dref_django.monitoring import health
from tests.backends.redis.conftest import command
from tests.support.dead_server import DEAD_PORT
from tests.support.patience import PATIENCE
from tests.support.rewriting import rewriting
from tests.support.servers import RedisServer

STOCK = ["--save", "3600 1"]
EVICTING = ["--maxmemory", "100mb", "--maxmemory-policy", "volatile-lru"]
REDIS_CACHE = "django.core.cache.backends.redis.RedisCache"


@pytest.fixture(autouse=True)
def _production(settings, monkeypatch):
    """The settings of a site with DEBUG off, outside its tests. Its stores are not compared with a database."""
    monkeypatch.setattr(conf, "has_runner_started", lambda: False)
    monkeypatch.setattr("dref_django.backends.making.guarded", lambda backend: backend)
    monkeypatch.setattr("dref_django.monitoring.setup_checks.PROBE_TIMEOUT", PATIENCE)
    monkeypatch.delenv("DREF_DATA_DIR", raising=False)
    settings.DREF_BACKEND = "memory"


def errors(**options):
    return {each.id: each for each in checks.run_checks(**options) if each.is_serious() and each.id.startswith("dref.")}


def stopping_migrate():
    """The errors that `migrate` finds. It names a database, unlike other commands; ours ask none."""
    ours = (each for each in checks.registry.registry.get_checks() if each.__module__ == "dref_django.checks")
    found = {each.id: each for check in ours for each in check(databases=["default"]) if each.is_serious()}
    assert errors(tags=["dref"]) == {}, "it would stop a build or a cron job"
    return found


def failing_deploy_checks():
    return errors(tags=["dref"], include_deployment_checks=True)


def use_redis(settings, url):
    settings.DREF_BACKEND = {"BACKEND": url, "TIMEOUT": PATIENCE}


class TestRedis:
    @pytest.mark.parametrize(
        ("options", "check_id", "line"),
        [
            ({"appendonly": False}, "dref.E023", "appendonly yes"),
            ({"extra": EVICTING}, "dref.E022", "maxmemory-policy noeviction"),
        ],
        ids=["no persistence", "eviction"],
    )
    def test_that_loses_values_stops_migrate_until_it_has_the_line(self, settings, options, check_id, line):
        with RedisServer(**options) as server:
            use_redis(settings, server.url)
            assert list(stopping_migrate()) == list(failing_deploy_checks()) == [check_id]
            assert f"`{line}`" in stopping_migrate()[check_id].hint
            settings.DEBUG = True
            assert stopping_migrate() == {}
            settings.DEBUG = False
            command(server, "CONFIG", "SET", *line.split())
            assert stopping_migrate() == failing_deploy_checks() == {}

    def test_with_stock_settings_fails_only_the_deployment_checks(self, settings):
        with RedisServer(appendonly=False, extra=STOCK) as server:
            use_redis(settings, server.url)
            assert stopping_migrate() == {}
            assert list(failing_deploy_checks()) == ["dref.E028"]
            settings.DEBUG = True
            assert failing_deploy_checks() == {}

    def test_without_a_memory_limit_evicts_nothing(self, settings):
        with RedisServer(extra=["--maxmemory-policy", "allkeys-lru"]) as server:
            use_redis(settings, server.url)
            assert stopping_migrate() == {}

    @pytest.mark.parametrize("denied", [["-config"], ["-info"], ["-config", "-info"]], ids=" ".join)
    def test_that_hides_its_settings_passes(self, settings, denied):
        with RedisServer(appendonly=False) as server:
            command(server, "ACL", "SETUSER", "default", *denied)
            use_redis(settings, server.url)
            assert stopping_migrate() == {}

    def test_that_loads_its_append_only_file_passes(self, settings):
        loading = partial(re.sub, rb"\nloading:0", b"\nloading:1")  # it reports aof_enabled:0 meanwhile
        with RedisServer(appendonly=False) as server, rewriting("127.0.0.1", server.port, loading) as port:
            use_redis(settings, f"redis://127.0.0.1:{port}/0")
            assert stopping_migrate() == {}

    def test_that_is_down_passes_unless_it_shares_the_database_of_a_cache(self, settings, monkeypatch):
        monkeypatch.setattr("dref_django.monitoring.setup_checks.PROBE_TIMEOUT", 0.05)
        url = f"redis://127.0.0.1:{DEAD_PORT}"
        settings.CACHES = {"default": {"BACKEND": REDIS_CACHE, "LOCATION": f"{url}/0"}}
        use_redis(settings, f"{url}/0")
        assert "a URL ending in /1" in stopping_migrate()["dref.E021"].hint
        use_redis(settings, f"{url}/1")
        assert stopping_migrate() == {}


class TestSitesOnOneRedis:
    URL = f"redis://127.0.0.1:{DEAD_PORT}"

    @pytest.fixture(autouse=True)
    def _without_waiting(self, monkeypatch):
        monkeypatch.setattr("dref_django.monitoring.setup_checks.PROBE_TIMEOUT", 0.05)

    @pytest.mark.parametrize("debug", [False, True])
    @pytest.mark.parametrize(
        ("cache", "backend"),
        [
            ({"LOCATION": f"{URL}/0", "KEY_PREFIX": "staging"}, {"BACKEND": f"{URL}/2"}),
            ({"LOCATION": f"redis://localhost:{DEAD_PORT}", "KEY_PREFIX": "staging"}, {"BACKEND": f"{URL}/2"}),
            ({"LOCATION": f"{URL}/0", "KEY_PREFIX": "staging"}, {"BACKEND": "redis", "OPTIONS": {"DB": 2}}),
            ({"LOCATION": f"{URL}/1"}, {"BACKEND": "redis", "OPTIONS": {"DB": 2}}),
        ],
        ids=["URL", "localhost", "borrowed server", "database number"],
    )
    def test_that_only_their_caches_tell_apart_need_a_prefix(self, settings, cache, backend, debug):
        settings.DEBUG, settings.CACHES = debug, {"default": {"BACKEND": REDIS_CACHE, **cache}}
        settings.DREF_BACKEND = backend
        assert '"KEY_PREFIX": "dref"' in stopping_migrate()["dref.E029"].hint
        settings.DREF_BACKEND = {**backend, "KEY_PREFIX": "dref"}
        assert stopping_migrate() == {}

    @pytest.mark.parametrize(
        ("cache", "backend"),
        [
            ({"LOCATION": f"{URL}/0", "KEY_PREFIX": "staging"}, f"{URL}/2?key_prefix=dref"),
            ({"LOCATION": "redis://127.0.0.1:2/0", "KEY_PREFIX": "staging"}, f"{URL}/2"),
            ({"LOCATION": f"{URL}/1"}, f"{URL}/2"),
            ({"LOCATION": f"{URL}/0"}, {"BACKEND": "redis", "OPTIONS": {"DB": 2}}),
        ],
        ids=["prefix in the URL", "another server", "own URL", "plain cache"],
    )
    def test_pass_otherwise(self, settings, cache, backend):
        settings.CACHES = {"default": {"BACKEND": REDIS_CACHE, **cache}}
        settings.DREF_BACKEND = backend
        assert stopping_migrate() == {}


class TestRaft:
    @pytest.mark.parametrize("options", [{}, {"DATA_DIR": "values"}], ids=["default", "relative"])
    def test_creates_no_store_in_the_release_folder(self, settings, tmp_path, options):
        settings.BASE_DIR = tmp_path
        settings.DREF_BACKEND = {"BACKEND": "raft", "OPTIONS": options}
        assert '"DATA_DIR": "/' in stopping_migrate()["dref.E111"].msg
        sold = Counter("sold")
        for use in (sold.increment, sold.peek, partial(str, sold)):
            with pytest.raises(ImproperlyConfigured, match="needs an absolute DATA_DIR"):
                use()
        assert health.check().state is health.State.DOWN
        assert list(tmp_path.iterdir()) == []

    def test_deploy_checks_name_the_missing_folder_once(self, settings, tmp_path):
        settings.BASE_DIR = tmp_path
        settings.DREF_BACKEND = "raft"
        Limit("exports", "5/m")
        found = checks.run_checks(tags=["dref"], include_deployment_checks=True)
        assert [each.id for each in found if "DATA_DIR" in each.msg] == ["dref.E111"]

    def test_opens_the_data_that_it_has(self, settings, tmp_path):
        settings.BASE_DIR, settings.DEBUG = tmp_path, True
        settings.DREF_BACKEND = {"BACKEND": "raft", "TIMEOUT": PATIENCE}
        assert stopping_migrate() == {}
        Counter("sold").set(7)
        backends.reset()
        settings.DEBUG = False
        assert stopping_migrate() == {}
        assert Counter("sold").get() == 7

    def test_passes_with_the_variable_and_as_a_client(self, settings, tmp_path, monkeypatch):
        settings.BASE_DIR = tmp_path
        client = {"ROLE": "client", "NODES": [f"127.0.0.1:{DEAD_PORT}"], "SECRET": "s" * 32}
        settings.DREF_BACKEND = {"BACKEND": "raft", "OPTIONS": client}
        assert stopping_migrate() == {}
        monkeypatch.setenv("DREF_DATA_DIR", str(tmp_path / "values"))
        settings.DREF_BACKEND = "raft"
        assert stopping_migrate() == {}
        assert list(tmp_path.iterdir()) == []


class TestProxies:
    @pytest.fixture
    def declare(self, settings, monkeypatch):
        """Makes these the only limits of a site that has not named its proxies."""
        settings.DREF_LIMITS = {}
        declared = []
        monkeypatch.setattr("dref_django.limits.checks.declared_limits", lambda: declared)
        return declared.append

    @pytest.mark.parametrize(
        ("by", "stops"),
        [("ip", True), ("user", True), ("user_or_ip", True), (client_address, True), ("everybody", False)],
    )
    def test_are_needed_by_a_view_that_counts_addresses(self, settings, declare, by, stops):
        searches = Limit("searches", "5/m")
        declare(searches)
        limit(searches, by=by)(lambda request: HttpResponse())
        assert list(stopping_migrate()) == ["dref.E144"] * stops
        settings.DREF_LIMITS = {"TRUSTED_PROXIES": 0}
        assert stopping_migrate() == {}

    @pytest.mark.parametrize("scope", ["anon", "user"])
    def test_are_needed_by_a_throttle(self, settings, declare, scope):
        declare(Limit(f"drf.{scope}", "5/m"))
        assert "TRUSTED_PROXIES" in stopping_migrate()["dref.E144"].hint
        settings.REST_FRAMEWORK = {"NUM_PROXIES": 1}
        assert stopping_migrate() == {}


class TestKeysAsSettings:
    def test_ignored_prefix_is_an_error(self, settings):
        settings.DREF_KEY_PREFIX = "staging"
        assert '"KEY_PREFIX": ...' in errors(tags=["dref"])["dref.E003"].hint

    @pytest.mark.parametrize(
        "given",
        [
            {"DREF_TIMEOUT": 3, "DREF_LOCK_TIMEOUT": 60},
            {"DREF_KEY_PREFIX": "", "DREF_OPTIONS": {}, "DREF_CODEC": None},
            {"DREF_KEY_PREFIX": "shop", "DREF_BACKEND": {"BACKEND": "memory", "KEY_PREFIX": "shop"}},
            {"DREF_KEY_PREFIX": "shop", "DREF_BACKEND": None},
            {"DREF_KEY_PREFIX": "shop", "DEBUG": True},
        ],
        ids=["the project's own", "empty", "passed on", "an image's build", "memory in development"],
    )
    def test_healthy_site_passes(self, settings, given):
        for name, value in given.items():
            setattr(settings, name, value)
        assert errors(tags=["dref"]) == {}


def test_the_letter_of_a_check_is_its_level():
    wrong = []
    for source in Path(dref_django.__file__).parent.rglob("*.py"):
        text = source.read_text()
        if not re.search(r'"dref\.[EWI]\d{3}"', text):
            continue
        nodes = list(ast.walk(ast.parse(text)))
        constants = {ast.unparse(each.target): each.value for each in nodes if isinstance(each, ast.AnnAssign)}
        for call in (each for each in nodes if isinstance(each, ast.Call)):
            level = ast.unparse(call.func).rpartition(".")[2]
            for keyword in (each for each in call.keywords if each.arg == "id"):
                value = getattr(constants.get(ast.unparse(keyword.value)) or keyword.value, "value", None)
                if isinstance(value, str) and (level not in ("Error", "Warning", "Info") or level[0] != value[5]):
                    wrong.append(f"{source.name}: {level} {value}")
    assert wrong == []
