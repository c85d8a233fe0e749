"""Adding the URLs does not silently turn the websocket of another environment into polling."""

import sys

import pytest
from django.template import Context, Template

from dref_django.tags.mistakes import warn_once


@pytest.mark.parametrize("live", [{}, {"URL": ""}, {"URL": "/dref/ws/"}])
def test_site_with_a_policy_is_told_that_it_only_polls(live, settings, monkeypatch, caplog):
    monkeypatch.setitem(sys.modules, "channels", None)
    settings.DREF_LIVE = live
    warn_once.cache_clear()
    Template("{% load dref %}{% dref_script %}").render(Context())
    assert ("pages only poll" in caplog.text) is (live == {})
