"""A project can test its websockets with Django's TestCase and Channels' communicator."""

import os
import subprocess
import sys

SETTINGS = """
SECRET_KEY = "test"
ROOT_URLCONF = "test_shop"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions", "dref_django"]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "test_shop.middleware",
]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
"""

TESTS = """
from channels.auth import AuthMiddlewareStack
from channels.generic.websocket import AsyncJsonWebsocketConsumer
from channels.testing import WebsocketCommunicator
from django.contrib.auth.models import User
from django.test import TestCase

from dref_django.live.mixin import DRefConsumerMixin

urlpatterns = []

def middleware(get_response):
    def set_cookie(request):
        response = get_response(request)
        response.set_cookie("seen", "yes")
        return response
    return set_cookie

class Shop(DRefConsumerMixin, AsyncJsonWebsocketConsumer):
    async def receive_json(self, name):
        await self.send_json(await self.dref_allows(name))

async def may_watch(*headers):
    socket = WebsocketCommunicator(AuthMiddlewareStack(Shop.as_asgi()), "/ws/", list(headers))
    await socket.connect(60)
    await socket.send_json_to("stock")
    answer = await socket.receive_json_from(60)
    await socket.disconnect(timeout=60)
    return answer

class ShopTests(TestCase):
    async def test_only_staff_may_watch(self):
        await self.client.aforce_login(await User.objects.acreate_superuser("ann"))
        cookie = (b"cookie", f"sessionid={self.client.session.session_key}".encode())
        assert not await may_watch()
        assert await may_watch(cookie, (b"host", b"testserver"))
        assert await may_watch(cookie)
"""


def test_handshake_sees_the_rows_of_a_test_case_and_needs_no_host_header(tmp_path):
    (tmp_path / "shop_settings.py").write_text(SETTINGS)
    (tmp_path / "test_shop.py").write_text(TESTS)
    result = subprocess.run(
        [sys.executable, "-m", "django", "test"],
        cwd=tmp_path,
        env={**os.environ, "DJANGO_SETTINGS_MODULE": "shop_settings"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    assert "Ran 1 test" in result.stderr
