"""A site in the test's own process, whose one page is a template that the test gives it."""

import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import uvicorn
from channels.auth import AuthMiddlewareStack
from channels.routing import ProtocolTypeRouter, URLRouter
from django.http import HttpRequest, HttpResponse
from django.template import engines
from django.test import override_settings
from django.urls import re_path

from dref_django import is_refresh
from dref_django.asgi import get_asgi_application
from dref_django.live.consumers import DRefConsumer
from dref_django.live.policy import Policy
from tests.support.live_site import StaticFiles, uvicorn_in_a_thread

PAGE = (
    "{%% load dref cache %%}<!doctype html><html lang='en'><head><link rel='icon' href='data:,'>{%% dref_script %%}"
    "</head><body>{%% dref_status %%}%s</body></html>"
)
STRICT = "default-src 'self'; img-src data:; require-trusted-types-for 'script'; trusted-types 'none'"


class AllButSecrets(Policy):
    def allows(self, user: Any, ref_name: str, action: str) -> bool:
        return action == "watch" and ref_name != "secret"


class ServedSite:
    """`before(request)` runs in the view, and may return the response; `after(request)` runs after the rendering."""

    def __init__(self) -> None:
        self.address = ""
        self.body = ""
        self.policy = STRICT
        self.context: dict[str, Any] = {}
        self.refreshes: list[str] = []
        self.before: Callable[[HttpRequest], HttpResponse | None] = lambda request: None
        self.after: Callable[[HttpRequest], object] = lambda request: None
        self.urlpatterns = [re_path("", self.view)]

    def view(self, request: HttpRequest) -> HttpResponse:
        if is_refresh():
            self.refreshes.append(request.get_full_path())
        response = self.before(request)
        if response is None:
            response = HttpResponse(engines["django"].from_string(PAGE % self.body).render(self.context, request))
            self.after(request)
        response["Content-Security-Policy"] = self.policy
        return response


@contextmanager
def serving(**settings: Any) -> Iterator[ServedSite]:
    site = ServedSite()
    with override_settings(ROOT_URLCONF=site, DREF_POLICY=AllButSecrets, **settings), socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        site.address = f"http://127.0.0.1:{listener.getsockname()[1]}/"
        sockets = AuthMiddlewareStack(URLRouter([re_path("dref/ws/", DRefConsumer.as_asgi())]))
        application = ProtocolTypeRouter({"http": StaticFiles(get_asgi_application()), "websocket": sockets})
        config = uvicorn.Config(application, log_config=None, lifespan="off", ws="websockets-sansio")
        with uvicorn_in_a_thread(config, listener):
            yield site
