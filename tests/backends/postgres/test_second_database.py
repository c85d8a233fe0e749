"""The section "Many workers" of docs/operations/postgres.md works as written, on a site that has counted before."""

import os
import re
import shlex

import psycopg
import pytest

from tests.settings import postgres_alias
from tests.support import forked
from tests.support.examples import BLOCK, ROOT
from tests.support.patience import PATIENCE
from tests.support.servers import PostgresServer

pytestmark = pytest.mark.trial

SECTION = (ROOT / "docs/operations/postgres.md").read_text().partition("## Many workers")[2].partition("\n##")[0]
SETTINGS = """
SECRET_KEY = "secret"
ALLOWED_HOSTS = ["testserver"]
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "dref_django", "news"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
ROOT_URLCONF = "news.models"
TEMPLATES = [{{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}}]
DATABASES = {{"default": {database!r}}}
"""
MODELS = """
from django.db import models
from django.shortcuts import render
from django.urls import path
{example}
urlpatterns = [path("<int:pk>/", detail)]
"""
DOCTOR = f"""
from django.core.management import call_command
from dref_django.management.dref import self_test

self_test.SLOW_AFTER = self_test.NOTICE_TIMEOUT = {PATIENCE}  # the machine may be busy
call_command("dref", "doctor")
"""
VISIT = """
from django.db import connection
from django.test import Client
from dref_django import Flag

Flag("sale").peek()
print(*(Client().get("/1/").text for _ in range(2)))
print(Client().get("/1/", headers={"DRef-Refresh": "1"}).text)
with connection.cursor() as cursor:
    cursor.execute("SELECT datname FROM pg_stat_activity WHERE query ~ '^LISTEN'")
    print(*{name for (name,) in cursor.fetchall()})
"""


def test_counters_move_to_a_database_in_which_no_worker_listens(tmp_path):
    def manage(*arguments):
        program = f"import sys\nsys.path.insert(0, {str(tmp_path)!r})\n" + forked.module("django", *arguments)
        done = forked.run(program, env={**os.environ, "DJANGO_SETTINGS_MODULE": "news_settings"})
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def deploy(backends, example):
        database = postgres_alias(server.url) | {"ATOMIC_REQUESTS": True}
        (tmp_path / "news_settings.py").write_text(SETTINGS.format(database=database) + backends)
        (tmp_path / "news/models.py").write_text(MODELS.format(example=example))

    example, backends = (code for _, code in BLOCK.findall(SECTION))
    migrate, copy = (shlex.split(line) for line in re.findall(r"(?:manage\.py |`)((?:migrate|dref) [^`\n]+)", SECTION))
    (tmp_path / "news/templates").mkdir(parents=True)
    (tmp_path / "news/__init__.py").touch()
    (tmp_path / "news/templates/article.html").write_text("{{ article.views }}")

    with PostgresServer() as server:
        deploy('DREF_BACKEND = "postgres"', example)
        manage("makemigrations", "news")
        manage("migrate")
        manage("shell", "-c", "Article.objects.create(views=5)")

        with psycopg.connect(server.url, autocommit=True) as connection:
            connection.execute("CREATE DATABASE shop_counts")
        deploy(backends, example.replace("DRefCounterField()", 'DRefCounterField(using="counts")'))
        manage(*migrate)
        manage(*copy, "--once")
        assert manage("shell", "-v", "0", "-c", VISIT).split() == ["6", "7", "7", "postgres"]
        manage(*copy, "--forget")
        manage("migrate")
        assert "No problems found." in manage("shell", "-c", DOCTOR)
