"""Names, ref fields and live columns under django-pgschemas."""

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
from dref_django.live.access.watch_check import watchable
from dref_django.live.access.watch_tokens import HeldTokens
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
print(*asyncio.run(watchable(Policy(), HeldTokens(Policy(), "default", None), Person(), names)))
"""


@pytest.mark.usefixtures("redis_server", "tenants_database")
def test_only_shared_tables_are_live():
    assert run_python(PROGRAM).split() == ["dref.column:auth.group.1.name"]


SITE = """
import django
from django.conf import settings
from tests.ecosystem.tenants.live_settings import DATABASES
OWN = ["django.contrib.auth"]
settings.configure(
    INSTALLED_APPS=["django.contrib.contenttypes", *OWN, "dref_django"],
    DATABASES={"default": {**DATABASES["default"], "ENGINE": "django_pgschemas.postgresql"}},
    TENANTS={"public": {"APPS": ["django.contrib.contenttypes", "dref_django"]}, "www": {"APPS": OWN}},
    DREF_BACKEND="memory",
    DREF_FIELD_NAMESPACE="dref_django.fields.names.by_schema",
    DREF_SHARED_NAMES=["beta"],
    LOGGING={"version": 1, "loggers": {"dref_django": {"level": "ERROR"}}},
)
django.setup()
import pytest
from django_pgschemas import Schema

acme, globex = map(Schema.create, ["acme", "globex"])
"""

FIELDS = """
from concurrent.futures import ThreadPoolExecutor
from django.db import models, transaction
from django.test import override_settings
from dref_django import InvalidName
from dref_django.fields import DRefCounterField

class Article(models.Model):
    id = models.AutoField(primary_key=True)
    views = DRefCounterField()
    class Meta:
        app_label = "auth"

class Catalog(models.Model):
    id = models.AutoField(primary_key=True)
    views = DRefCounterField()
    class Meta:
        app_label = "contenttypes"

for count, tenant in enumerate([acme, globex], 1):
    with tenant, ThreadPoolExecutor() as pool:
        assert Article.views.at(1).increment() == 1
        assert Article.views.at(1).name == f"{tenant.schema_name}/auth.article.1.views"
        assert Catalog.views.at(1).increment() == count
        row = Article.from_db("default", ["id"], [1])
        with pytest.raises(InvalidName, match="with tenant:"):
            pool.submit(lambda: row.views.increment()).result()
with globex, transaction.atomic(), acme:
    Article.from_db("default", ["id"], [2]).views.on_commit().increment()
with acme:
    assert Article.views.at(2).get() == 1
with override_settings(DREF_FIELD_NAMESPACE=None):
    print(*[message.id for message in django.core.checks.run_checks(tags=["dref"]) if message.obj is Article])
"""


@pytest.mark.usefixtures("redis_server", "tenants_database")
def test_ref_fields_belong_to_the_active_tenant():
    assert run_python(SITE + FIELDS).split() == ["dref.E125"]


ROLLOUTS = """
from django.contrib.auth.models import User
from dref_django import Flag

beta, user = Flag("beta"), User(pk=1)
with acme:
    beta.roll_out(users=[user])
    assert beta.on(user)
with globex:
    assert not beta.on(user)
with acme:
    beta.roll_out(percent=100, users=[], exclude_users=[user])
    assert not beta.on(user)
with globex:
    assert beta.on(user)
assert not beta.on(user), "without a tenant, the user may be the excluded one"
"""


@pytest.mark.usefixtures("redis_server", "tenants_database")
def test_rollout_tells_apart_the_users_of_tenants():
    run_python(SITE + ROLLOUTS)


WEBSOCKET = """
import asyncio, json
from asgiref.testing import ApplicationCommunicator
from django.contrib.auth.models import User
from django_pgschemas.routing.middleware import apply_tenant_to_request
from dref_django.asgi import get_asgi_application
from dref_django.live.protocol.wire import SUBPROTOCOL
from tests.support.patience import PATIENCE

def staff_of_acme(get_response):
    def middleware(request):
        apply_tenant_to_request(request, acme)
        request.user = User(pk=1, is_staff=True, is_superuser=True)
        return get_response(request)
    return middleware

settings.MIDDLEWARE = ["__main__.staff_of_acme"]
settings.ROOT_URLCONF = "dref_django.urls"
settings.ALLOWED_HOSTS = ["testserver"]
settings.SECRET_KEY = "only-for-tests"

async def watching(*names):
    headers = [(b"host", b"testserver"), (b"origin", b"http://testserver")]
    scope = {"type": "websocket", "path": "/dref/ws/", "query_string": b"", "headers": headers}
    socket = ApplicationCommunicator(get_asgi_application(), {**scope, "subprotocols": [SUBPROTOCOL]})
    await socket.send_input({"type": "websocket.connect"})
    await socket.send_input({"type": "websocket.receive", "text": json.dumps({"type": "watch", "names": names})})
    while True:
        message = json.loads((await socket.receive_output(PATIENCE)).get("text", "{}"))
        if message.get("type") == "watching":
            return message["names"]

print(*asyncio.run(watching("acme/auth.user.1.likes", "globex/auth.user.1.likes", "globex:sales")))
"""


@pytest.mark.usefixtures("redis_server", "tenants_database")
def test_staff_watch_only_their_tenant_by_websocket():
    assert run_python(SITE + WEBSOCKET).split() == ["acme/auth.user.1.likes"]


NAMES = """
import asyncio, types
import django
from django.conf import settings
from tests.ecosystem.tenants.live_settings import DATABASES
OWN = ["django.contrib.auth", "django.contrib.sessions", "django.contrib.admin"]
settings.configure(
    SECRET_KEY="only-for-tests",
    INSTALLED_APPS=["django_pgschemas", "django.contrib.contenttypes", *OWN, "dref_django"],
    DATABASES={"default": {**DATABASES["default"], "ENGINE": "django_pgschemas.postgresql"}},
    DATABASE_ROUTERS=["django_pgschemas.routers.TenantAppsRouter"],
    TENANTS={"public": {"APPS": ["django.contrib.contenttypes", "dref_django"]}, "www": {"APPS": OWN}},
    TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}],
    ROOT_URLCONF="__main__",
    ALLOWED_HOSTS=["testserver"],
    STATIC_URL="/static/",
    DREF_BACKEND="memory",
)
django.setup()
import pytest
from django.contrib import admin
from django.contrib.auth.models import Group, User
from django.contrib.contenttypes.models import ContentType
from django.core.exceptions import ImproperlyConfigured, PermissionDenied
from django.test import RequestFactory
from django.urls import path, resolve, reverse
from django_pgschemas import Schema
from dref_django import BufferedCounter, Counter, InvalidName, Limit, lock

urlpatterns = [path("admin/", admin.site.urls)]
acme, globex, www = map(Schema.create, ["acme", "globex", "www"])

def errors():
    return [message.id for message in django.core.checks.run_checks(tags=["dref"]) if message.is_serious()]

assert "dref.E129" in errors()
settings.DREF_SHARED_NAMES = ["total"]
assert "dref.E129" not in errors()

logins = Limit("logins", "1/h")
for tenant in (acme, globex):
    with tenant:
        with pytest.raises(ImproperlyConfigured, match=f"in the tenant '{tenant.schema_name}'"):
            Counter("sales").increment()
        with pytest.raises(ImproperlyConfigured, match="DREF_SHARED_NAMES"):
            asyncio.run(Counter("sales").aget())
        assert Counter(f"{tenant.schema_name}:sales").increment() == 1
        Counter("total").increment()
        assert logins.take(User(pk=1)) and not logins.take(User(pk=1))
        with lock(Group(pk=1)) as own, lock(ContentType(pk=1)) as shared:
            assert (own.name, shared.name) == (f"{tenant.schema_name}/auth.group:1", "contenttypes.contenttype:1")
assert Counter("total").get() == 2
with pytest.raises(InvalidName, match="with tenant:"):
    lock(Group(pk=1))

with acme:
    views = BufferedCounter("acme:views", flush_interval=60)
    views.increment()
with globex:
    with pytest.raises(ImproperlyConfigured):
        views.increment()
views.flush()
assert views.get() == 1

def admin_page():
    request = RequestFactory().get(reverse("admin:dref_django_ref_change", args=["acme:sales"]))
    request.user = User(pk=1, is_staff=True, is_superuser=True)
    found = resolve(request.path)
    return found.func(request, **found.kwargs)

with globex, pytest.raises(PermissionDenied):
    admin_page()
with www:
    assert b"acme:sales" in admin_page().render().content
"""


@pytest.mark.usefixtures("redis_server", "tenants_database")
def test_tenants_share_only_the_listed_names():
    run_python(NAMES)


SHARED_ROWS = """
import django
from django.conf import settings
AUTH = ["django.contrib.contenttypes", "django.contrib.auth"]
settings.configure(
    INSTALLED_APPS=[*AUTH, "django.contrib.sessions", "dref_django"],
    DATABASES={"default": {"ENGINE": "django_pgschemas.postgresql"}},
    TENANTS={"public": {"APPS": AUTH}, "www": {"APPS": AUTH}, "default": {"APPS": ["django.contrib.sessions"]}},
    DREF_BACKEND="memory",
    DREF_SHARED_NAMES=[],
)
django.setup()
from django.contrib.auth.models import Group
from django.contrib.sessions.models import Session
from django_pgschemas import Schema
from dref_django import lock

for schema, row in [("acme", Group(pk=1)), ("globex", Group(pk=1)), ("www", Group(pk=1)), ("acme", Session(pk="a"))]:
    with Schema.create(schema), lock(row) as held:
        print(held.name)
"""


def test_tenants_without_their_own_table_lock_the_same_public_row():
    assert run_python(SHARED_ROWS).split() == [
        "auth.group:1",
        "auth.group:1",
        "www/auth.group:1",
        "acme/sessions.session:a",
    ]
