"""Settings and arguments as they come from the environment, and the limits that errors name."""

import subprocess
import sys
from datetime import UTC, datetime, timedelta

import pytest
from django.core.checks import run_checks
from django.core.exceptions import ImproperlyConfigured
from django.template import Context, Template

from dref_django import (
    Counter,
    DRef,
    Election,
    Flag,
    InvalidName,
    InvalidValue,
    Lock,
    Partitions,
    Presence,
    Semaphore,
    ValueTooLarge,
    once,
    watch,
)
from dref_django.backends.base import Params
from dref_django.backends.redis.options import read_options
from dref_django.core.parsing import as_list, as_number, is_on
from dref_django.live.settings import Limits, configured
from dref_django.monitoring import health, switches
from dref_django.testing import ManualClock
from tests.support.kinds import installed, make
from tests.support.patience import PATIENCE

AROUND = ["{}", " {} ", "{}\r\n", '"{}"', "'{}'\n", "\N{BYTE ORDER MARK}{}"]


@pytest.fixture
def memory(request):
    with installed(make("memory", request)) as backend:
        yield backend


def nested(depth):
    value = {}
    for _ in range(depth):
        value = {"a": value}
    return value


@pytest.mark.parametrize("around", AROUND)
def test_what_surrounds_a_value_does_not_count(around):
    assert [as_number(around.format(text)) for text in ("5", "0.5", "1e3")] == [5, 0.5, 1000]
    assert not any(is_on("x", around.format(text)) for text in ("False", "FALSE", "no", "Off", "0", ""))
    assert all(is_on("x", around.format(text)) for text in ("True", "yes", "ON", "1"))
    assert as_list(around.format("a, b")) == ["a", "b"]


@pytest.mark.parametrize("text", ["1,000", "5 s", "nan", "1_0", ""])
def test_doubtful_number_is_not_guessed(text):
    assert as_number(text) == text


@pytest.mark.parametrize(("value", "expected"), [(None, False), (0, False), ("None", False), (1, True), ("Y", True)])
def test_yes_or_no_need_not_be_a_bool(value, expected):
    assert is_on("x", value) is expected


@pytest.mark.parametrize("setting", ["DREF_METRICS", "DREF_TRACING"])
def test_misspelt_switch_stops_the_start(settings, setting):
    setattr(settings, setting, "flase")
    with pytest.raises(ImproperlyConfigured, match=f"{setting} must be true or false, not 'flase'"):
        switches.apply()


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ({"CLUSTER": "flase"}, "DREF_BACKEND['OPTIONS']['CLUSTER']"),
        ({"SHARDED_NOTICES": "flase"}, "DREF_BACKEND['OPTIONS']['SHARDED_NOTICES']"),
        ({"CLIENT_KWARGS": {"ssl": "flase"}}, "['CLIENT_KWARGS']: ssl"),
        ({"SENTINELS": "localhost:1", "SENTINEL_KWARGS": {"ssl": "flase"}}, "['SENTINEL_KWARGS']: ssl"),
        ({"URL": "rediss://localhost:1?ssl_check_hostname=flase"}, "URL: ssl_check_hostname"),
        ({"URL": "redis://localhost:1?socket_keepalive=flase"}, "URL: socket_keepalive"),
        ({"URL": "redis://localhost:1?ssl=flase"}, "URL: ssl"),
        ({"URL": ""}, "CACHES['default']['OPTIONS']: socket_keepalive"),
    ],
)
def test_check_names_a_misspelt_option_of_redis(settings, options, named):
    cache = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": "redis://localhost:1"}
    settings.CACHES = {"default": {**cache, "OPTIONS": {"socket_keepalive": "flase"}}}
    settings.DREF_BACKENDS = None
    settings.DREF_BACKEND = {"BACKEND": "redis", "OPTIONS": {"URL": "redis://localhost:1", **options}}
    errors = [message.msg for message in run_checks(tags=["dref"]) if message.is_serious()]
    assert any(f"{named} must be true or false, not 'flase'" in error for error in errors), errors


def test_semicolons_separate_urls_as_in_djangos_cache_but_not_sentinels():
    assert len(read_options(Params(options={"URL": "redis://a;redis://b", "CLUSTER": True})).server.further_nodes) == 1
    with pytest.raises(ImproperlyConfigured, match="SENTINELS must be a list"):
        read_options(Params(options={"URL": "redis://shop", "SENTINELS": "a:1;b:2"}))


def test_no_is_false_in_a_redis_url_and_for_sentinels():
    given = {"URL": "redis://shop?socket_keepalive=off", "SENTINELS": "localhost:1", "SENTINEL_KWARGS": {"ssl": "no"}}
    server = read_options(Params(options=given)).server
    assert (server.arguments["socket_keepalive"], server.sentinel_arguments) == (False, {"ssl": False})


def test_limits_of_pages_may_be_text(settings):
    settings.DREF_LIVE = {
        "BURST": "7\n",
        "RATE": "0.5",
        "RECHECK": timedelta(minutes=2),
        "URL": '"/ws/"',
        "ORIGINS": "https://a.example, https://b.example",
    }
    origins = ("https://a.example", "https://b.example")
    assert configured() == Limits(burst=7, rate=0.5, recheck=120, url="/ws/", origins=origins)


@pytest.mark.usefixtures("memory")
class TestTimes:
    @pytest.mark.parametrize("minute", [timedelta(minutes=1), "60"])
    def test_timedelta_and_text_are_seconds(self, minute):
        ref = DRef("a", 0)
        ref.set(1, ttl=minute)
        assert ref.expire(minute)
        assert ref.get(max_staleness=minute) == 1
        with ref.edit(timeout=minute) as draft:
            draft.value = 2
        with ref.changes(timeout=minute) as one, watch("a*", timeout=minute) as several:
            assert (next(one).value, next(several).value) == (2, 2)
        with Election("e").observe(minute) as leaders:
            assert next(leaders) is None
        hits = Counter("hits", flush_interval=minute)
        hits.increment()
        hits.flush()
        assert hits.get() == 1
        assert Lock("l", ttl=minute).ttl == 60
        assert health.check(timeout=minute).latency is not None
        clock = ManualClock()
        clock.advance(minute)
        assert clock.monotonic() == 60

    def test_text_that_is_no_time_names_the_argument(self):
        with pytest.raises(ValueError, match="max_staleness must be a timedelta or a number of seconds, not '1,5'"):
            DRef("a", 0).get(max_staleness="1,5")

    def test_upper_limit_is_named(self):
        century = timedelta(days=36500)
        with pytest.raises(ValueError, match=r"under 2,147,483,648 \(68 years\), not .*days=36500"):
            once("a", keep=century)
        with pytest.raises(InvalidValue, match="68 years"):
            DRef("a", 0).set(1, ttl=century)


@pytest.mark.usefixtures("memory")
class TestRollouts:
    def test_rules_may_be_text(self):
        flag = Flag("f")
        flag.roll_out(staff="False", percent="10", users="7, 8", variants={"a": "2"}, until="2030-01-01T00:00Z")
        rules = flag.rollout.get()
        assert (rules.staff, rules.percent, rules.users, rules.variants) == (False, 10, {"7", "8"}, (("a", 2),))
        assert rules.until == datetime(2030, 1, 1, tzinfo=UTC)

    @pytest.mark.parametrize("rules", [{"percent": "0,4"}, {"variants": {"a": "x"}}, {"start": "soon"}])
    def test_other_text_is_refused(self, rules):
        with pytest.raises(InvalidValue, match=next(iter(rules))):
            Flag("f").roll_out(**rules)

    def test_keys_with_semicolons_do_not_become_one_key(self):
        with pytest.raises(InvalidValue, match="Separate items with commas"):
            Flag("f").roll_out(percent=100, exclude_users="7;8")

    def test_name_with_a_comma_stays_one_with_a_warning(self, caplog):
        flag = Flag("f")
        flag.roll_out(groups="Sales, Europe")
        assert flag.rollout.get().groups == {"Sales, Europe"}
        assert "is treated as one name" in caplog.text


def test_once_without_a_name_says_what_to_write():
    with pytest.raises(InvalidName, match="write @once"):
        once(nested)


def test_counts_may_be_text():
    assert Semaphore("s", "3").permits == 3
    assert Partitions("p", "3").count == 3


@pytest.mark.usefixtures("memory")
def test_deep_input_names_the_limit():
    with pytest.raises(InvalidValue, match="deeper than 100 levels"):
        Presence("p").join("ann", nested(100_000))
    with pytest.raises(InvalidValue, match="deeper than 100 levels"):
        Election("e", metadata=nested(100_000))


def test_large_metadata_names_the_limit(request, caplog):
    with installed(make("raft", request)):
        with Election("e", metadata={"a": "x" * 64_900}).lead(PATIENCE):
            assert "the limit" not in caplog.text
        large = Election("e", metadata={"a": "x" * 70_000})
        assert "the limit for all backends is 65,000" in caplog.text
        with pytest.raises(ValueTooLarge, match="accepts up to 65,536"):
            large.campaign(PATIENCE)


@pytest.mark.usefixtures("memory")
@pytest.mark.parametrize("options", ["", 'field="n" format="number"'])
def test_page_shows_a_very_long_integer(options):
    ref = DRef("long", {})
    template = Template(f"{{% load dref %}}{{% dref ref {options} %}}")
    ref.set({"n": 10**4500})
    assert "1" + "0" * 4500 in template.render(Context({"ref": ref}))
    ref.set({"n": 10**45_000})
    assert "\N{EN DASH}" in template.render(Context({"ref": ref}))


def test_package_can_be_inspected_before_django_is_set_up():
    code = "import inspect, dref_django; assert 'Lock' in dict(inspect.getmembers(dref_django))"
    subprocess.run([sys.executable, "-c", code], check=True, env={}, timeout=PATIENCE)


def test_misspelt_staff_rule_is_not_stored(memory):
    flag = Flag("new-checkout")
    with pytest.raises(InvalidValue, match="staff must be true or false, not 'flase'"):
        flag.roll_out(staff="flase")
    assert flag.rollout.get() is None
