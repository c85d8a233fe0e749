"""A Redis URL is never misread in silence, and no message shows a part of its password."""

import traceback

import pytest
from django.core.exceptions import ImproperlyConfigured

from dref_django import Flag, backends
from dref_django.backends import settings as conf
from dref_django.backends.redis.options import read_options


def as_backend(url, settings):
    return url


def as_option(url, settings):
    return {"BACKEND": "redis", "OPTIONS": {"URL": url}}


def as_cache(url, settings):
    settings.CACHES = {"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": url}}
    return "redis"


def read(value):
    """The options of a backend's setting. Nothing connects."""
    return read_options(conf.parse("default", value).params)


def test_a_key_prefix_in_the_option_is_reported_and_the_stored_values_stay(settings, redis_server, caplog):
    settings.DREF_BACKEND = {"BACKEND": "redis", "KEY_PREFIX": "of-urls", "OPTIONS": {"URL": redis_server.url}}
    Flag("maintenance").set(True)
    settings.DREF_BACKEND = settings.DREF_BACKEND | {"OPTIONS": {"URL": f"{redis_server.url}?key_prefix=staging"}}
    assert Flag("maintenance").get() is True
    assert caplog.text.count("'key_prefix' is ignored. It only works as DREF_BACKEND['KEY_PREFIX']. Values") == 1


@pytest.mark.parametrize(
    ("rest", "warning"),
    [
        ("/1?timeout=2s", "'timeout' is ignored. It only works as DREF_BACKEND['TIMEOUT']."),
        ("/1?max_connections=5", "'max_connections' is ignored. It only works as DREF_BACKEND['OPTIONS']['MAX_CONN"),
        ("/1?socket_timeout=5", "'socket_timeout' is ignored. Other clients that use this URL may still need it."),
        ("/1?keyprefix=shop", "'keyprefix' is ignored"),
        ("?DB=2", "'DB' is ignored"),
        ("/1?ssl_cert_reqs=required", "The connection is not encrypted"),
        ("/1?host=other", "'host' is ignored"),
        ("/shop", "not a database number"),
        ("/1?password=open&sesame=1", "not shown"),
    ],
)
def test_what_the_option_ignores_is_logged(settings, caplog, rest, warning):
    read(as_option(f"redis://localhost{rest}", settings))
    assert [warning in message for message in caplog.messages] == [True]
    assert "sesame" not in caplog.text


@pytest.mark.parametrize(
    ("place", "url"),
    [
        (as_backend, "redis://localhost/1?KEY_PREFIX=a@b&timeout=2s&max_connections=5&client_name=shop"),
        (as_option, "rediss://localhost?db=1&ssl_cert_reqs=none&client_name=shop"),
        (as_cache, "redis://localhost/1?socket_timeout=5&client_name=shop"),  # the cache uses it
    ],
)
def test_parameters_that_have_an_effect_are_not_logged(settings, caplog, place, url):
    server = read(place(url, settings)).server
    assert (server.database, server.arguments["client_name"]) == (1, "shop")
    assert not caplog.messages


def test_a_timeout_with_a_unit_works(settings, redis_server):
    settings.DREF_BACKEND = f"{redis_server.url}?key_prefix=of-urls&timeout=1min"
    assert backends.get_backend().params.timeout == 60
    assert Flag("never-set").get() is False


@pytest.mark.parametrize(("query", "named"), [("timeout=soon", "'TIMEOUT'"), ("db=first", "parameter 'db'")])
def test_an_invalid_value_is_named_by_its_parameter(query, named):
    with pytest.raises(ImproperlyConfigured, match=named):
        read(f"redis://localhost?{query}")


@pytest.mark.parametrize("place", [as_backend, as_option, as_cache])
@pytest.mark.parametrize("form", ["redis://:{}@localhost:6379/1", "rediss://me:{}@localhost", "unix://:{}@/run/r.sock"])
@pytest.mark.parametrize(
    "password", ["a@sesame/b", "a@sesame?b", "a@sesame#b", "a@sesame?b=c", "a@sesame/?b=c&d", "4711/sesame", "[sesame"]
)
def test_a_password_that_is_not_encoded_is_rejected_and_not_shown(settings, caplog, place, form, password):
    with pytest.raises(ImproperlyConfigured, match=r"[Pp]ercent-encode") as raised:
        read(place(form.format(password), settings))
    shown = "".join(traceback.format_exception(raised.value)) + caplog.text
    assert "sesame" not in shown
    assert "4711" not in shown


def test_a_cache_that_is_split_inside_its_password_is_rejected(settings):
    with pytest.raises(ImproperlyConfigured, match="percent-encode"):
        read(as_cache("redis://:a@sesame;b@localhost/1", settings))


@pytest.mark.parametrize("place", [as_option, as_cache])
@pytest.mark.parametrize(
    "url",
    [
        "redis://:a@b@localhost/1",
        "redis://:a%40b@localhost/1#staging",
        "redis://localhost?password=a@b",
        "redis://:a%40b@localhost/1 # ask ops@example.com",
        "redis://:a%40b@localhost:6379?lib_name=web@host1",
        "redis://:a@b@localhost/1?owner=me@example.com",
        "unix://:a@b@/run/redis@shop.sock",
    ],
)
def test_an_at_sign_that_is_read_correctly_is_accepted(settings, place, url):
    assert read(place(url, settings)).server.arguments["password"] == "a@b"
