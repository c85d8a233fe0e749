"""The program of `test_tenant_requests.py`: uvicorn serves acme, and then another request on the same connection.

The order of events is forced. The second request starts on the first one's thread, and waits until that one has ended.
"""

import asyncio
import http.client
import inspect
import re
import socket
import sys
import time
from contextlib import closing
from functools import cache

import asgiref.sync
import uvicorn
import uvloop
from asgiref.sync import SyncToAsync
from blog.models import Member
from django.core.handlers.asgi import ASGIHandler
from django.http import HttpResponse, StreamingHttpResponse
from django.test import override_settings
from django.urls import path
from django_tenants.middleware.main import TenantMainMiddleware
from django_tenants.utils import schema_context
from shop.models import Article

from dref_django import InvalidName
from dref_django.contrib.tenants import async_tenant
from tests.support.patience import PATIENCE

VALUES = {"public": 7, "acme": 100, "globex": 5000}
PLAIN = ["django_tenants.middleware.main.TenantMainMiddleware"]
CACHING = [f"{__name__}.CachingMiddleware"]
SYNC_ONLY = [f"{__name__}.sync_only"]
urlpatterns = []
async_tenant.THREAD_TIMEOUT = PATIENCE


class CachingMiddleware(TenantMainMiddleware):
    """Makes no query for a host that it knows."""

    def get_tenant(self, domain_model, hostname):
        return tenant_of(domain_model, hostname)


@cache
def tenant_of(domain_model, hostname):
    return domain_model.objects.select_related("tenant").get(domain=hostname).tenant


def sync_only(get_response):
    def middleware(request):
        return get_response(request)

    return middleware


def rename(executor, attribute):
    """Gives asgiref a copy of an executor's class, in which a private attribute has another name."""
    module = sys.modules[getattr(asgiref.sync, executor).__module__]
    copy = {"__name__": module.__name__}
    exec(re.sub(rf"\.{attribute}\b", ".renamed", inspect.getsource(module)), copy)  # noqa: S102
    setattr(asgiref.sync, executor, copy[executor])


async def until(condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline
        await asyncio.sleep(0.001)


class Handler(ASGIHandler):
    """Serves the two requests. An upload sends `request_finished` before the second starts, and a download after."""

    def __init__(self):
        super().__init__()
        self.connections = set()
        self.contexts = []
        self.second_may_start = asyncio.Event()
        self.second_has_started = asyncio.Event()
        self.first_has_ended = asyncio.Event()

    async def __call__(self, scope, receive, send):
        await super().__call__(scope, receive, send)
        self.first_has_ended.set()

    async def handle(self, scope, receive, send):
        self.contexts.append(SyncToAsync.thread_sensitive_context.get())
        if scope["path"] == "/second":
            await self.second_may_start.wait()
        await super().handle(scope, receive, send)
        self.second_may_start.set()
        await self.second_has_started.wait()

    async def get_response_async(self, request):
        if request.path == "/second":
            self.second_has_started.set()
            await self.first_has_ended.wait()
        return await super().get_response_async(request)

    async def send_response(self, response, send):
        await super().send_response(response, send)
        if response.streaming:
            self.second_may_start.set()
            await self.second_has_started.wait()

    async def listen_for_disconnect(self, receive):
        await asyncio.Future()  # a disconnect would cancel the wait above

    async def download(self, request):
        async def chunks():
            yield b"data"
            await until(lambda: any(each.pipeline for each in self.connections))

        return StreamingHttpResponse(chunks(), headers={"Content-Length": "4"})


def ask_twice(address, headers):
    with closing(http.client.HTTPConnection(*address, timeout=PATIENCE)) as proxy:
        proxy.request("POST", "/download", headers={"Host": "acme"})
        proxy.getresponse().read()
        proxy.request("GET", "/second", headers=headers)
        return proxy.getresponse().read().decode()


async def serve(view, headers):
    handler = Handler()
    urlpatterns[:] = [path("download", handler.download), path("second", view)]
    server = uvicorn.Server(uvicorn.Config(handler, http="httptools", lifespan="off", log_config=None))
    handler.connections = server.server_state.connections
    listener = socket.create_server(("127.0.0.1", 0))
    serving = asyncio.create_task(server.serve([listener]))
    answer = await asyncio.to_thread(ask_twice, listener.getsockname(), headers)
    server.should_exit = True
    await serving
    assert handler.contexts[0] is handler.contexts[1], "the second request has not inherited the context"
    return answer


def after(view, middleware=PLAIN, host="globex", **headers):
    """Returns the answer of `view` after acme's download."""
    settings = override_settings(ROOT_URLCONF=__name__, MIDDLEWARE=middleware)
    with settings, asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(serve(view, {"Host": host, **headers}))


async def increment(request):
    """Increments a field of a model that only tenants have, and one of a model that every schema has."""
    answers = []
    for field in (Article.views, Member.points):
        try:
            answers.append(str(await field.at(1).aincrement()))
        except InvalidName:
            answers.append("error")
    return HttpResponse(" ".join(answers))


def reset():
    for schema, value in VALUES.items():
        with schema_context(schema):
            Member.points.at(1).set(value)
            if schema != "public":
                Article.views.at(1).set(value)
