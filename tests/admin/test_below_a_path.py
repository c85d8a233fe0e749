"""The admin's pages of a site below /shop, under ASGI, whether the proxy keeps the prefix or removes it."""

import re

import pytest
from asgiref.sync import async_to_sync
from django.test import AsyncClient
from django.urls import set_script_prefix

from dref_django import Flag
from dref_django.testing import isolate
from tests.admin.conftest import ROOT


@pytest.mark.parametrize("kept", ["/shop", ""])
@pytest.mark.parametrize("page", ["", "locks/", "flags/", "flags/below/change/", "below/change/"])
def test_every_address_is_inside_the_site(superuser, settings, kept, page):
    settings.FORCE_SCRIPT_NAME = "/shop"
    client = AsyncClient()
    client.cookies = superuser.cookies
    set_script_prefix("/shop")  # as the server's handler does, but not the test client's
    try:
        with isolate():
            flag = Flag("below")
            flag.set(True)
            response = async_to_sync(client.get)(kept + ROOT + page)
    finally:
        set_script_prefix("/")
    addresses = re.findall(
        r'(?:href|action|data-dref-url|data-view)="(/[^"]*)"|name="next" value="(.*?)"', response.text
    )
    assert (response.status_code, len(addresses) > 5) == (200, True)
    assert not [address for address in map("".join, addresses) if not f"{address}/".startswith(("/shop/", "/static/"))]
