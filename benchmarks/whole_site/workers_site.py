"""The settings and the data of the sites that `workers` measures. Running this module fills a site's servers."""

from __future__ import annotations

import os
from importlib import import_module
from typing import Any, Final
from urllib.parse import urlparse

VARIABLE: Final = "DREF_BENCHMARK_SITE"
"""The kind of site, the URL of Redis and that of PostgreSQL, with commas between them."""


def site_kind() -> str:
    return os.environ[VARIABLE].partition(",")[0]


def configure() -> None:
    import django
    from django.conf import settings

    kind, redis, postgres = os.environ[VARIABLE].split(",")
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
        "INSTALLED_APPS": ["django.contrib.contenttypes", "django.contrib.auth"],
        "ROOT_URLCONF": "benchmarks.whole_site.workers_page",
        "TEMPLATES": [{"BACKEND": "django.template.backends.django.DjangoTemplates"}],
        "DATABASES": {"default": database},
    }
    if kind == "column":
        options["INSTALLED_APPS"].append("waffle")
        options["CACHES"] = {"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": redis}}
    else:
        options["INSTALLED_APPS"].append("dref_django")
        options["DREF_BACKENDS"] = {"default": redis if kind == "redis" else "postgres"}
    if kind == "second":
        options["DATABASES"]["counts"] = {**database, "NAME": "counts"}
        options["DREF_BACKENDS"]["counts"] = {"BACKEND": "postgres", "OPTIONS": {"DATABASE_ALIAS": "counts"}}
    settings.configure(**options)
    django.setup()


def application() -> object:
    """Runs in gunicorn's master. It imports all that it can, so that a hundred workers need not."""
    from django.conf import settings
    from django.core.wsgi import get_wsgi_application

    configure()
    clients = {"column": "django_redis.client", "redis": "dref_django.backends.redis"}
    import_module(clients.get(site_kind(), "dref_django.backends.postgres"))
    import_module(settings.ROOT_URLCONF)
    return get_wsgi_application()


def fill() -> None:
    from django.core.management import call_command
    from django.db import connection

    configure()
    from benchmarks.whole_site.workers_page import FLAGS, Article

    if site_kind() == "second":
        with connection.cursor() as cursor:
            cursor.execute("CREATE DATABASE counts")
        call_command("migrate", "dref_django", database="counts", verbosity=0)
    call_command("migrate", verbosity=0)
    with connection.schema_editor() as editor:
        editor.create_model(Article)
    Article._default_manager.create(pk=1, title="News")
    if site_kind() == "column":
        from waffle.models import Switch

        Switch.objects.bulk_create(Switch(name=name, active=True) for name in FLAGS)
    else:
        from dref_django import Flag

        for name in FLAGS:
            Flag(name).set(True)


if __name__ == "__main__":
    fill()
