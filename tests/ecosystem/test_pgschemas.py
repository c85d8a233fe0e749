"""Live columns under django-pgschemas, whose current tenant we cannot know."""

import pytest

from tests.support.processes import run_python

PROGRAM = """
import asyncio, os
import django
from django.conf import settings
from tests.ecosystem.tenants.live_settings import DATABASES
settings.configure(
    SECRET_KEY="only-for-tests",
    ALLOWED_HOSTS=["testserver"],
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "dref_django"],
    DATABASES={"default": {**DATABASES["default"], "ENGINE": "django_pgschemas.postgresql"}},
    LOGGING={"version": 1, "loggers": {"dref_django": {"level": "ERROR"}}},
    DREF_BACKEND="memory",
)
django.setup()
from django.contrib.auth.models import Group, User
from django.db import connection
from dref_django import track
from dref_django.live.access.rights_check import watchable
from dref_django.live.access.signed_rights import HeldRights
from dref_django.live.policy import Policy
from tests.live.client import Person

with connection.cursor() as cursor:
    cursor.execute("CREATE SCHEMA acme")
    for table in ("public.auth_user", "acme.auth_user", "public.auth_group"):
        cursor.execute(f"CREATE TABLE {table} (id integer)")
connection.close()
track(User, live=["first_name"])
track(Group, live=["name"])
names = ["dref.column:auth.user.1.first_name", "dref.column:auth.group.1.name"]
print(*asyncio.run(watchable(Policy(), HeldRights(Policy(), "default", None), Person(), names)))
"""


@pytest.mark.usefixtures("redis_server", "tenants_database")
def test_only_shared_tables_are_live():
    assert run_python(PROGRAM).split() == ["dref.column:auth.group.1.name"]


FIELDS = """
import django
from django.conf import settings
settings.configure(
    INSTALLED_APPS=["dref_django"],
    DATABASES={"default": {"ENGINE": "django_pgschemas.postgresql"}},
    DREF_BACKEND="memory",
    DREF_FIELD_NAMESPACE="dref_django.fields.names.by_schema",
)
django.setup()
from unittest import mock
import pytest
from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import models
from django.test import override_settings
from dref_django.fields import DRefCounterField

class Article(models.Model):
    id = models.AutoField(primary_key=True)
    views = DRefCounterField()
    class Meta:
        app_label = "dref_django"

with pytest.raises(ImproperlyConfigured, match="get_current_schema"):
    Article.views.at(1).get()
with override_settings(DREF_FIELD_NAMESPACE=None), mock.patch.object(apps, "is_installed", "django_pgschemas".__eq__):
    print(*[message.id for message in django.core.checks.run_checks(tags=["dref"]) if message.obj is Article])
"""


def test_ref_fields_need_a_namespace_function_of_the_project():
    assert run_python(FIELDS).split() == ["dref.E125"]
