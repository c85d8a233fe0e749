"""Starts real servers, and configures Django to use them."""

import atexit
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from urllib.parse import urlparse

from .processes import start


@dataclass(frozen=True)
class Servers:
    redis: str
    postgres: str
    pids: tuple[int, ...] = ()
    data_dir: str = ""
    """The folder of a single Raft node, which runs inside the site's processes."""


def set_up(
    *apps: str,
    round_trip: float = 0,
    log: Path | None = None,
    backends: Mapping[str, object] | None = None,
    default: str = "",
) -> Servers:
    """Starts Redis (without persistence) and PostgreSQL, configures Django with a backend alias for each, migrates.

    With `round_trip` (seconds), all connections go through a proxy that adds this delay, and that lists their
    messages in the file `log`. `backends` are further aliases. With `default`, that alias is renamed "default".
    """
    from django.core.management import call_command

    from tests.support.servers import PostgresServer, RedisServer

    redis, postgres = RedisServer(appendonly=False), PostgresServer()
    for server in (redis, postgres):
        server.start()
        atexit.register(server.stop)
    servers = Servers(redis.url, postgres.url, (redis.pid, postgres.pid))
    if round_trip:
        servers = delayed(servers, round_trip, log)
    configure(servers, *apps, backends=backends, default=default)
    call_command("migrate", verbosity=0)
    return servers


def configure(
    servers: Servers, *apps: str, backends: Mapping[str, object] | None = None, default: str = "", **more: object
) -> None:
    import django
    from django.conf import settings

    url = urlparse(servers.postgres)
    aliases = {
        "default": "memory",
        "redis": {"BACKEND": "redis", "OPTIONS": {"URL": servers.redis}},
        "postgres": "postgres",
        **(backends or {}),
    }
    if default:
        aliases["default"] = aliases.pop(default)
    settings.configure(
        SECRET_KEY="benchmarks",
        USE_TZ=True,
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "dref_django", *apps],
        CACHES={
            "default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"},
            "redis": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": servers.redis},
        },
        DATABASES={
            "default": {
                "ENGINE": "django.db.backends.postgresql",
                "NAME": url.path[1:],
                "HOST": url.hostname,
                "PORT": url.port,
                "USER": url.username or "postgres",
            }
        },
        DREF_BACKENDS=aliases,
    )
    for name, value in more.items():
        setattr(settings, name, value)
    django.setup()


def delayed(servers: Servers, round_trip: float, log: Path | None = None) -> Servers:
    """The same servers, `round_trip` seconds further away. TCP's handshake is not delayed."""
    redis = _through(servers.redis, round_trip, log)
    postgres = _through(servers.postgres, round_trip, log)
    return replace(servers, redis=redis, postgres=postgres)


def _through(url: str, round_trip: float, log: Path | None) -> str:
    port = urlparse(url).port
    process = start("benchmarks.harness.delay_proxy", str(port), str(round_trip), str(log or ""))
    _proxies.append(process)
    assert process.stdout is not None
    return url.replace(f":{port}", f":{process.stdout.readline().strip()}")


_proxies: list[object] = []
"""Keeps their input open: a proxy ends with it."""
