"""django-ninja: guards beside a route's decorator, and limits for the users of tokens."""

from types import ModuleType

import pytest
from django.contrib.auth.models import User
from django.urls import path
from ninja import NinjaAPI
from ninja.decorators import decorate_view
from ninja.security import HttpBearer

from dref_django import flag_required, limit, lock, once, transaction
from tests.limits.conftest import clock, own_limits  # noqa: F401
from tests.support.decorating import async_job, define, job

pytestmark = pytest.mark.usefixtures("clock")

GUARDS = {
    "a lock": lambda: lock("report"),
    "@once": lambda: once("report"),
    "@transaction": transaction,
    "@limit": lambda: limit("1/m"),
    "@flag_required": lambda: flag_required("beta"),
}


@pytest.fixture
def api(request):
    return NinjaAPI(urls_namespace=request.node.name)


@pytest.mark.parametrize("guard", GUARDS)
@pytest.mark.parametrize("view", [job, async_job])
def test_guard_above_a_route_raises(api, guard, view):
    with pytest.raises(TypeError, match=f"{guard} does not guard shop.{view.__name__}"):
        define(GUARDS[guard](), api.get("/report"), like=view)


@pytest.mark.parametrize("guard", GUARDS)
def test_correct_programs_are_accepted(api, guard):
    view = define(api.get("/report"), GUARDS[guard]())
    api.get("/second-url")(GUARDS[guard]()(view))
    define(api.get("/whole"), decorate_view(GUARDS[guard]()))


class ByToken(HttpBearer):
    def authenticate(self, request, token):
        return User(pk=int(token))


@pytest.mark.parametrize("view", [job, async_job])
def test_limit_counts_each_user_of_a_token(api, view, client, settings):
    define(api.get("/report", auth=ByToken()), limit("1/m", by="user"), like=view)
    urls = ModuleType("urls")
    urls.urlpatterns = [path("", api.urls)]
    settings.ROOT_URLCONF = urls
    settings.MIDDLEWARE = [name for name in settings.MIDDLEWARE if name.startswith("django.")]

    def status(user, address):
        return client.get("/report", headers={"Authorization": f"Bearer {user}"}, REMOTE_ADDR=address).status_code

    assert status(1, "192.0.2.1") == 200
    assert status(2, "192.0.2.1") == 200
    assert status(1, "192.0.2.2") == 429
