"""djangorestframework-simplejwt: its stateless `TokenUser` is not a row, and cannot be copied."""

import pytest
from django.utils.functional import SimpleLazyObject
from rest_framework_simplejwt.models import TokenUser
from rest_framework_simplejwt.tokens import AccessToken

from dref_django.live.policy import AsRendered
from tests.live.access import handshakes
from tests.live.access.handshakes import Recording, socket, watch
from tests.live.access.rendered_site import SiteVisitor, _site, pytestmark  # noqa: F401
from tests.live.conftest import _isolated  # noqa: F401

install = handshakes.install


@pytest.fixture
def user(settings):
    settings.MIDDLEWARE = [name for name in settings.MIDDLEWARE if name.startswith("django.")]
    token = AccessToken()
    token["user_id"] = "7"
    return TokenUser(token)


@pytest.mark.parametrize("is_lazy", [False, True])
@pytest.mark.parametrize("declared", [None, True, False])
async def test_user_from_a_middleware(user, install, settings, is_lazy, declared):
    @install
    def authenticate(request, get_response):
        request.user = SimpleLazyObject(lambda: user) if is_lazy else user
        return get_response(request)

    settings.DREF_POLICY = type("Declares", (AsRendered,), {"needs_middleware": declared})
    visitor = SiteVisitor()
    assert await visitor.may_watch(await visitor.open(), "test.other") == ["test.views"]


async def test_user_from_channels_middleware_outlasts_rechecks(user, settings):
    settings.DREF_LIVE = {"RECHECK": 0.05}
    settings.DREF_POLICY = policy = Recording()
    async with socket(SiteVisitor(), user=user) as client:
        await watch(client, "test.views")
        assert await policy.next_users() == [user] * 3
