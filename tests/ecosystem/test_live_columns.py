"""Live columns beside packages that change where a query goes: django-tenants and django-cacheops."""

import json

import pytest

from tests.support.processes import run_python

TENANTS = """
import os
os.environ["DJANGO_SETTINGS_MODULE"] = "tests.ecosystem.tenants.live_settings"
import django
from django.conf import settings
settings.ROOT_URLCONF = "tests.ecosystem.tenant_columns"
django.setup()
from tests.ecosystem.tenant_columns import main
main()
"""
CACHEOPS = """
import asyncio, os, sys
import django
from django.conf import settings
settings.configure(
    SECRET_KEY="only-for-tests",
    ALLOWED_HOSTS=["testserver"],
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "cacheops", "dref_django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": %r}},
    TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates"}],
    CACHEOPS_REDIS=os.environ["DREF_TEST_REDIS_URL"],
    CACHEOPS={"auth.group": {"ops": "all", "timeout": 3600}},
    CACHEOPS_PREFIX=lambda query: "live-columns:",
    DREF_BACKEND="memory",
)
django.setup()
from django.contrib.auth.models import Group
from django.core.management import call_command
from dref_django import track
from tests.live.client import Client, Person
from tests.live.sources.columns.pages import render, run

call_command("migrate", verbosity=0)
track(Group, live=["name"])
Group.objects.create(name="first")
name = render("{%% dref group.name %%}", group=Group.objects.get()).key

async def main():
    async with Client(Person()) as client:
        await client.expect("hello")
        await client.watch(name)
        for text in ("second", "third"):
            await run(Group.objects.update, name=text)
            await client.until(name, text)

asyncio.run(main())
print(Group.objects.get().name)
"""


@pytest.mark.usefixtures("redis_server", "tenants_database")
def test_page_gets_only_the_row_of_its_own_tenant():
    found = json.loads(run_python(TENANTS).splitlines()[-1])
    assert found["followed"] == {"north": ["north", "north again"], "south": ["south", "south again"]}
    assert found["permitted"] == {name: [f"dref.column:@{name}/auth.user.1.first_name"] for name in ("north", "south")}
    assert found["polled"] == {"dref.column:@north/auth.user.1.first_name": "north again"}
    assert found["pass is rejected"]


@pytest.mark.usefixtures("redis_server", "tenants_database")
def test_page_follows_a_foreign_key_within_its_own_tenant():
    found = json.loads(run_python(TENANTS.replace("tenant_columns", "tenant_routes")).splitlines()[-1])
    assert found == [["north 2", 12], ["forbidden", "forbidden"]]


@pytest.mark.usefixtures("redis_server")
def test_page_is_current_while_a_query_cache_is_not(tmp_path):
    assert run_python(CACHEOPS % str(tmp_path / "db")).split() == ["first"]
