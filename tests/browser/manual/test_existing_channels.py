"""The manual's `asgi.py` for a site that already uses Channels serves both its websocket and ours."""

# ruff: noqa: F811 -- fixtures are imported

from tests.browser.manual.pasted_project import backend_settings, like, project  # noqa: F401
from tests.project.tutorial_reader import PASSWORD, STEP, reader  # noqa: F401
from tests.support.examples import ROOT

MIDDLEWARE = """
from channels.middleware import BaseMiddleware
from django.contrib.auth.models import AnonymousUser, User

class TokenAuthMiddleware(BaseMiddleware):
    async def __call__(self, scope, receive, send):
        user = await User.objects.aget() if scope["query_string"] == b"token=valid" else AnonymousUser()
        await super().__call__({**scope, "user": user}, receive, send)
"""
ROUTING = """
from channels.generic.websocket import AsyncWebsocketConsumer
from django.urls import re_path

class Chat(AsyncWebsocketConsumer):
    async def connect(self):
        await self.accept()
        await self.send(f"{self.scope['user']} in {self.scope['url_route']['kwargs']['room']}")

websocket_urlpatterns = [re_path("^ws/chat/(?P<room>[a-z]+)/$", Chat.as_asgi())]
"""
GREETING = """new Promise((resolve, reject) => {
  const socket = new WebSocket(`ws://${location.host}/ws/chat/lobby/?token=%s`);
  socket.onmessage = ({ data }) => resolve(data);
  socket.onerror = reject;
})"""


def test_signed_in_visitor_has_both_websockets(chrome, project):
    manual = (ROOT / "docs/operations/live_pages.md").read_text()
    recipe = STEP.search(manual.partition("## If you already use Channels")[2])
    files = {recipe["path"]: recipe["text"], "chat/middleware.py": MIDDLEWARE, "chat/routing.py": ROUTING}
    for path, text in files.items():
        project.write(project.directory / path, text, append=False)
    project.run("python manage.py createsuperuser --username admin --email admin@example.com")
    project.run("uvicorn shop.asgi:application")
    with chrome.page() as page:
        page.open(project.servers[0].url + "admin/login/?next=/")
        page.evaluate(f"id_username.value = 'admin'; id_password.value = '{PASSWORD}'")
        page.click("[type=submit]")
        page.wait_for("document.documentElement?.dataset.drefTransport === 'websocket'")
        like(project)
        page.wait_for_text("p", "Tea: 1 likes")
        assert page.evaluate("document.documentElement.dataset.drefTransport") == "websocket"
        assert page.evaluate(GREETING % "valid") == "admin in lobby"
        assert page.evaluate(GREETING % "wrong") == "AnonymousUser in lobby"
