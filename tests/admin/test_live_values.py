"""The list of refs opens a websocket only where one may be served."""

import re

import pytest

from dref_django import Counter
from dref_django.live import policy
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


def test_policy_is_not_looked_up_for_each_row(superuser, monkeypatch):
    lookups = []
    is_as_rendered = policy.is_as_rendered
    monkeypatch.setattr(policy, "is_as_rendered", lambda: lookups.append(1) or is_as_rendered())

    def lookups_for(rows):
        for number in range(rows):
            Counter(f"hits{number}").set(1)
        lookups.clear()
        assert superuser.get(ROOT).content.count(b'<dref-value name="hits') == rows
        return len(lookups)

    assert lookups_for(1) == lookups_for(20) > 0
