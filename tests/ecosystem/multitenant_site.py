"""A program in which Ann and Bob, of two django-multitenant accounts, ask for their own and each other's tickets."""

import asyncio
import json

from django import test
from django.conf import settings
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import connection, models
from django_multitenant import views
from django_multitenant.models import TenantModel
from django_multitenant.utils import get_current_tenant, set_current_tenant

from dref_django import track
from dref_django.asgi import get_asgi_application
from dref_django.live.policy import AsyncPolicy, Policy
from tests.live.client import Client
from tests.live.polling.client import Poller

COLUMNS = [f"dref.column:auth.ticket.{pk}.title" for pk in (1, 2)]


class Account(TenantModel):
    class Meta:
        app_label = "auth"

    class TenantMeta:
        tenant_field_name = "id"


class Ticket(TenantModel):
    account = models.ForeignKey(Account, models.CASCADE)
    title = models.TextField()

    class Meta:
        app_label = "auth"

    class TenantMeta:
        tenant_field_name = "account_id"


def pk_in(name):
    return int(name.split(".")[2])


class ByManager(Policy):
    def allows(self, user, ref_name, action):
        return Ticket.objects.filter(pk=pk_in(ref_name)).exists()


class WithoutQuery(Policy):
    def allows(self, user, ref_name, action):
        account = get_current_tenant()
        return account is None or account.pk == pk_in(ref_name)


class InCoroutine(AsyncPolicy):
    async def allows(self, user, ref_name, action):
        return await Ticket.objects.filter(pk=pk_in(ref_name)).aexists()


def with_token_of(user):
    """Returns the site behind a Channels middleware that sets the user and the tenant."""

    async def application(scope, receive, send):
        set_current_tenant(Account(pk=user.pk))
        await get_asgi_application()({**scope, "user": user}, receive, send)

    return application


async def by_socket(application, cookie=""):
    async with Client(application=application, cookie=cookie) as client:
        await client.expect("hello")
        written = []
        for pk in (1, 2):
            await client.say("increment", name=f"votes.ticket.{pk}")
            if (await client.hear())["type"] == "written":
                written.append(pk)
        await client.say("watch", names=COLUMNS)
        while (message := await client.hear())["type"] != "watching":
            assert message["code"] == "forbidden"
        return {"written": written, "watched": [await client.value(name) for name in message["names"]]}


def visit_with_token(user):
    return asyncio.run(by_socket(with_token_of(user)))


def visit_with_session(user):
    browser = test.Client()
    browser.force_login(user)
    cookie = f"sessionid={browser.cookies['sessionid'].value}"
    found = asyncio.run(by_socket(get_asgi_application(), cookie))
    poller = Poller(*COLUMNS, browser=browser)
    poller.poll()
    return {**found, "polled": list(poller.values.values())}


def main(policies, has_token):
    visit = visit_with_token if has_token else visit_with_session
    views.get_tenant = lambda request: Account(pk=request.user.pk)  # the package's way to configure its middleware
    track(Ticket, live=["title"])
    call_command("migrate", verbosity=0)
    with connection.schema_editor() as editor:
        editor.create_model(Account)
        editor.create_model(Ticket)
    for name in ("ann", "bob"):
        User.objects.create(username=name)
        Ticket.objects.create(account=Account.objects.create(), title=f"of {name}")
    found = {}
    for policy in policies:
        settings.DREF_POLICY = f"{__name__}.{policy}"
        found[policy] = [visit(user) for user in User.objects.order_by("pk")]
    print(json.dumps(found))
