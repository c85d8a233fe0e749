"""The test project under uvicorn in a thread, with websockets, the event stream, and a page that the test writes."""

import re
import socket
import threading
import warnings
from contextlib import contextmanager

import uvicorn
from channels.auth import AuthMiddlewareStack
from channels.routing import ProtocolTypeRouter, URLRouter
from django.contrib.staticfiles.handlers import ASGIStaticFilesHandler
from django.core.handlers.asgi import ASGIHandler
from django.core.management import call_command
from django.http import HttpResponse
from django.template import engines
from django.test import override_settings
from django.urls import path
from django.views import static

from dref_django.live.consumers import DRefConsumer
from dref_django.live.sse import events
from dref_django.testing import isolate
from example_project.servers.nginx import Nginx
from tests.support.examples import ROOT
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until


def in_memory(response):
    """Returns a response with the content of a static file, and closes the file.

    Django leaves it open if the browser disconnects while the view runs. The ResourceWarning then fails a test.
    """
    if not response.streaming:
        return response
    with response.file_to_stream as file:
        return HttpResponse(file.read(), headers=response.headers)


def serve(request, **arguments):
    return in_memory(static.serve(request, **arguments))


class StaticFiles(ASGIStaticFilesHandler):
    def serve(self, request):
        return in_memory(super().serve(request))


class LiveSite:
    """`/` renders `html` with `context`. Everybody may watch the refs that are named `test.`..."""

    def __init__(self, port):
        self.port, self.url = port, f"http://127.0.0.1:{port}/"
        self.html, self.context = "", {}
        self.urlpatterns = [path("", self.page), path("dref/events/", events)]

    def page(self, request):
        return HttpResponse(self.render(self.html, request))

    def render(self, html, request=None):
        return engines["django"].from_string("{% load dref i18n l10n tz %}" + html).render(self.context, request)


@contextmanager
def live_site(django_db_blocker, *, serves_static=True):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        site = LiveSite(listener.getsockname()[1])
        live = {"EVENTS_URL": "/dref/events/", "HEARTBEAT": FOR_EVER}
        own = override_settings(ROOT_URLCONF=site, DREF_POLICY="tests.live.client.OnlyTest", DREF_LIVE=live)
        # A consumer looks after the database connections of its thread with every message, also when there are none.
        with django_db_blocker.unblock(), isolate({"BACKEND": "memory", "TIMEOUT": PATIENCE}), own:
            http = StaticFiles(ASGIHandler()) if serves_static else ASGIHandler()
            websocket = AuthMiddlewareStack(URLRouter([path("dref/ws/", DRefConsumer.as_asgi())]))
            application = ProtocolTypeRouter({"http": http, "websocket": websocket})
            config = uvicorn.Config(application, log_config=None, lifespan="off", ws_ping_interval=None)
            with warnings.catch_warnings():
                warnings.filterwarnings("ignore", module="uvicorn|websockets")
                with uvicorn_in_a_thread(config, listener):
                    yield site


@contextmanager
def uvicorn_in_a_thread(config, listener):
    server = uvicorn.Server(config)
    thread = threading.Thread(target=server.run, args=([listener],), daemon=True)
    thread.start()
    try:
        wait_until(lambda: server.started, "uvicorn to start", PATIENCE)
        yield
    finally:
        server.should_exit = True
        thread.join(PATIENCE)
    assert not thread.is_alive(), "a connection has outlived its page"


@contextmanager
def documented_nginx(site):
    """The nginx of docs/operations/deployment.md: the site's host on `port`, the static one on `second_port`."""
    nginx = Nginx()
    main, static_host = re.findall(
        r"```nginx\n(.*?)```", (ROOT / "docs/operations/deployment.md").read_text(), re.DOTALL
    )
    text = main.replace("listen 80;", "listen 127.0.0.1:{port};")
    text += static_host.replace("listen 80;", "listen 127.0.0.1:{second_port};")
    nginx.site = text.replace("127.0.0.1:8000", f"127.0.0.1:{site.port}").replace("/srv/shop", str(nginx.dir))
    with override_settings(STATIC_ROOT=nginx.dir / "static"):
        call_command("collectstatic", interactive=False, verbosity=0, ignore=["admin"])
    with nginx:
        yield nginx
