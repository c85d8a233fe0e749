"""A program in which Bob opens his page, and Ann of another tenant then asks for his value."""

import asyncio
import json

from django.conf import settings
from django.contrib.auth.models import Group
from django.core.management import call_command

from dref_django.live.policy import AsRendered
from tests.live.access.rendered_site import SiteVisitor
from tests.live.access.tenant_site import in_thread, names


def set_tenant(get_response):
    def middleware(request):
        in_thread.tenant = request.user.username
        try:
            return get_response(request)
        finally:
            del in_thread.tenant

    return middleware


class ByManager(AsRendered):
    needs_middleware = True

    def allows(self, user, ref_name, action):
        return ref_name in names()


async def visit():
    ann = await SiteVisitor.named("ann")
    bob = await SiteVisitor.named("bob")
    await bob.user.groups.aadd(await Group.objects.acreate(name="test.bob"))
    rights = await bob.open('{% dref "test.bob" %}')
    return {"bob": await bob.may_watch(rights), "ann": await ann.may_watch({}, "test.bob")}


def main():
    settings.DREF_POLICY = ByManager
    call_command("migrate", verbosity=0)
    print(json.dumps(asyncio.run(visit())))
