"""The list of refs opens a websocket only where one may be served."""

import re

import pytest

from dref_django import Counter
from dref_django.testing import isolate
from tests.admin.conftest import ROOT

pytestmark = pytest.mark.django_db


def test_plain_runserver_is_not_asked_for_a_websocket(superuser, settings):
    def has_script(server):
        return b"dref.js" in superuser.get(ROOT, SERVER_SOFTWARE=server).content

    assert not has_script("WSGIServer/0.2")
    assert has_script("gunicorn/23.0.0")  # a proxy may lead websockets to another server
    settings.ASGI_APPLICATION = "mysite.asgi.application"
    assert has_script("WSGIServer/0.2")


def test_list_of_another_back_end_is_live_and_says_when_it_is_not(superuser, settings):
    settings.DREF_BACKENDS = {"fast": {"BACKEND": "memory", "KEY_PREFIX": "fast"}}
    with isolate():
        Counter("hits", using="fast").set(42)
        page = superuser.get(ROOT, {"using": "fast"}).content.decode()
    assert re.search(r'<dref-value name="hits"[^>]* data-ticket="[^>]* data-using="fast">42<', page)
    assert 'stale="The underlined values may be old since {since}."' in page
