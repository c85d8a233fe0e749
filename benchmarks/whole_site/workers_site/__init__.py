"""The sites that `workers` measures. This module has their settings, and the package is their only app."""

import json
import os
from importlib import import_module
from typing import Any, Final, NamedTuple
from urllib.parse import urlparse

VARIABLE: Final = "DREF_BENCHMARK_SITE"
"""A JSON list of the site's `Kind`, the URLs of Redis and PostgreSQL, and Raft's DATA_DIR."""


class Kind(NamedTuple):
    store: str
    """Where the counts are: "column", "raft", "redis" or "postgres"."""
    mirror: bool = False


def configure() -> Kind:
    import django
    from django.conf import settings

    fields, redis, postgres, data_dir = json.loads(os.environ[VARIABLE])
    kind = Kind(*fields)
    url = urlparse(postgres)
    database = {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": url.path[1:],
        "HOST": url.hostname,
        "PORT": url.port,
        "USER": url.username,
        "CONN_MAX_AGE": None,
    }
    options: dict[str, Any] = {
        "SITE_KIND": kind,
        "SECRET_KEY": "benchmarks",
        "ALLOWED_HOSTS": ["127.0.0.1"],
        "INSTALLED_APPS": ["django.contrib.contenttypes", "django.contrib.auth", __name__],
        "ROOT_URLCONF": f"{__name__}.views",
        "TEMPLATES": [{"BACKEND": "django.template.backends.django.DjangoTemplates"}],
        "DATABASES": {"default": database},
    }
    if kind.store == "column":
        options["INSTALLED_APPS"].append("waffle")
        options["CACHES"] = {"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": redis}}
    else:
        options["INSTALLED_APPS"].append("dref_django")
        backends = {"raft": {"BACKEND": "raft", "OPTIONS": {"DATA_DIR": data_dir}}, "redis": redis}
        options["DREF_BACKENDS"] = {"default": backends.get(kind.store, "postgres")}
    settings.configure(**options)
    django.setup()
    return kind


def application() -> object:
    """Runs in gunicorn's master. It imports all that it can, so that a hundred workers need not."""
    from django.conf import settings
    from django.core.wsgi import get_wsgi_application

    kind = configure()
    clients = {
        "column": "django_redis.client",
        "raft": "dref_django.backends.raft.backend",
        "redis": "dref_django.backends.redis",
    }
    import_module(clients.get(kind.store, "dref_django.backends.postgres"))
    import_module(settings.ROOT_URLCONF)
    return get_wsgi_application()
