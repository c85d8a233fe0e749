"""Promises of SECURITY.md about the OpenFeature endpoints."""

import hmac
from unittest import mock

import pytest
from django.core import checks
from django.test import Client

from dref_django.live import callers
from tests.live.ofrep_site import FLAGS, ask, flags  # noqa: F401

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize(("length", "is_refused"), [(19, True), (20, False)])
def test_key_has_twenty_or_more_characters(settings, length, is_refused):
    settings.DREF_OFREP_KEYS = {"billing": "k" * length}
    assert ("dref.E042" in [each.id for each in checks.run_checks(tags=["dref"])]) is is_refused


def test_key_is_compared_in_constant_time(settings):
    settings.DREF_OFREP_KEYS = {"billing": "k" * 20}
    assert callers.compare_digest is hmac.compare_digest
    with mock.patch.object(callers, "compare_digest", wraps=hmac.compare_digest) as compare:
        assert ask(Client(), X_API_Key="x" * 20).status_code == 401
    compare.assert_called_with(b"k" * 20, b"x" * 20)


@pytest.mark.parametrize(("size", "status"), [(16 * 1024, 200), (16 * 1024 + 1, 400)])
def test_request_has_at_most_sixteen_kilobytes(size, status):
    assert Client().post(FLAGS, '{"context": {}}'.ljust(size), content_type="application/json").status_code == status


def test_request_needs_no_csrf_token(settings):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, "django.middleware.csrf.CsrfViewMiddleware"]
    for url in (FLAGS, f"{FLAGS}/shop-checkout"):
        assert ask(Client(enforce_csrf_checks=True), url).status_code == 200


def test_as_rendered_shows_a_visitor_no_flag(settings):
    settings.DREF_POLICY = "dref_django.live.policy.AsRendered"
    assert ask(Client()).json() == {"flags": []}
