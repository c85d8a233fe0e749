"""Promises of SECURITY.md about who may open a websocket and who holds a right."""

from contextvars import copy_context
from types import SimpleNamespace

import pytest
from django.contrib.auth.models import User
from django.contrib.sessions.backends.db import SessionStore

from dref_django.asgi import get_asgi_application
from dref_django.backends import scopes
from dref_django.live.access.watch_tokens import HeldTokens, holder_of, issue
from dref_django.live.policy import AsRendered
from dref_django.live.settings import configured
from tests.live.client import Client, Refused


def with_tls(application):
    async def served(scope, receive, send):
        await application({**scope, "scheme": "wss"}, receive, send)

    return served


async def test_page_without_tls_is_refused_by_a_site_with_tls():
    """Anybody on the network could have forged that page."""
    application = with_tls(get_asgi_application())
    async with Client(application=application, origin="https://testserver") as client:
        await client.expect("hello")
    with pytest.raises(Refused):
        async with Client(application=application, origin="http://testserver"):
            pass


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("default_policy")
async def test_user_of_a_token_who_is_deleted_loses_the_rights_with_the_next_recheck(limits):
    limits(RECHECK=0.05)
    ann = await User.objects.acreate(username="ann", is_staff=True, is_superuser=True)
    async with Client(ann) as client:
        await client.expect("hello")
        await client.watch("views")
        await client.expect("snapshot")
        await User.objects.all().adelete()
        await client.expect("error", code="forbidden", names=["views"])


def holding(user):
    """The rights of a page that was rendered for the user of a token, who has no session."""
    rights = HeldTokens(AsRendered(), "default", None)
    rights.add({"test.views": issue("test.views", "default", holder_of(user, None))})
    return rights


def test_deactivated_user_of_a_token_holds_no_right():
    rights = holding(User(pk=1))
    assert rights.valid(User(pk=1), ["test.views"]) == {"test.views"}
    assert not rights.valid(User(pk=1, is_active=False), ["test.views"])


def test_right_is_accepted_with_a_fallback_of_the_secret_key_only(settings):
    rights = holding(User(pk=1))
    former, settings.SECRET_KEY = settings.SECRET_KEY, "the next one"
    assert not rights.valid(User(pk=1), ["test.views"])
    settings.SECRET_KEY_FALLBACKS = [former]
    assert rights.valid(User(pk=1), ["test.views"]) == {"test.views"}


def test_policy_is_asked_again_within_a_minute_by_default():
    assert configured().recheck <= 60


def test_right_holds_no_session_key():
    """It is a time and a signature, and so no longer for a longer key."""
    rights = [issue("test.views", "default", holder_of(User(pk=1), SessionStore("k" * size))) for size in (32, 320)]
    assert len(rights[0]) == len(rights[1])
    assert "k" * 32 not in rights[0]


def test_right_of_a_tokens_user_holds_in_their_tenant_only():
    acme, other = SimpleNamespace(schema_name="acme"), SimpleNamespace(schema_name="other")
    right = issue("test.views", "default", holder_of(User(pk=1), None, acme))

    def valid_in(tenant):
        scopes.of_page.set(tenant)
        rights = HeldTokens(AsRendered(), "default", None)
        rights.add({"test.views": right})
        return rights.valid(User(pk=1), ["test.views"])

    assert [copy_context().run(valid_in, tenant) for tenant in (acme, other)] == [{"test.views"}, set()]
