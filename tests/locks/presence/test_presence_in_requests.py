"""A member that a request has joined leaves when the response ends. Other members stay."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
from asgiref.testing import ApplicationCommunicator
from django.core.handlers.asgi import ASGIHandler
from django.http import HttpResponse, StreamingHttpResponse
from django.urls import clear_url_caches, path

from dref_django import Presence
from dref_django.locks.presence import presence_requests
from tests.support.patience import PATIENCE

pytestmark = [pytest.mark.usefixtures("dref_isolated"), pytest.mark.django_db(transaction=True)]

room = Presence("room")
urlpatterns = []


@pytest.fixture
def serve(settings):
    """Makes a function the only view."""
    settings.ROOT_URLCONF = __name__
    settings.MIDDLEWARE = []
    presence_requests._warn_once.cache_clear()

    def install(view):
        clear_url_caches()
        urlpatterns[:] = [path("", view)]

    return install


def members():
    room.leave("nobody")  # waits for the writes that are under way
    return list(room.list())


async def amembers():
    await asyncio.sleep(0)  # a task that has just ended may still have to run its done callbacks
    await room.aleave("nobody")
    return list(await room.alist())


async def begin_request():
    scope = {"type": "http", "method": "GET", "path": "/", "headers": [(b"host", b"testserver")]}
    request = ApplicationCommunicator(ASGIHandler(), scope)
    await request.send_input({"type": "http.request"})
    assert (await request.receive_output(PATIENCE))["status"] == 200
    await request.receive_output(PATIENCE)
    return request


def test_member_of_a_view_leaves_with_the_response_and_the_log_says_so(serve, client, caplog):
    @serve
    def view(request):
        room.join("ann")
        room.join("ann")
        return HttpResponse(" ".join(room.list()))

    assert client.get("/").text == "ann"
    assert members() == []
    assert caplog.text.count("outlive_request=True") == 1


def test_member_of_a_failing_view_leaves(serve, client):
    serve(lambda request: room.join("ann") or 1 / 0)
    client.raise_request_exception = False
    assert client.get("/").status_code == 500
    assert members() == []


@pytest.mark.parametrize("leaves", [False, True])
def test_join_of_the_process_is_not_undone(serve, client, caplog, leaves):
    @serve
    def view(request):
        room.join("ann")
        assert not leaves or room.leave("ann")
        return HttpResponse()

    room.join("ann")
    client.get("/")
    assert members() == ["ann"]
    assert ("outlive_request" in caplog.text) is not leaves
    assert room.leave("ann")
    assert members() == []


def test_members_of_a_thread_and_those_that_outlive_the_request_stay(serve, client):
    @serve
    def view(request):
        room.join("worker", outlive_request=True)
        with ThreadPoolExecutor() as pool:
            pool.submit(room.join, "thread").result()
        return HttpResponse()

    client.get("/")
    assert members() == ["thread", "worker"]


def test_member_of_a_stream_stays_until_it_ends(serve, client):
    def chunks():
        room.join("bob")
        yield "first"

    serve(lambda request: room.join("ann") or StreamingHttpResponse(chunks()))
    response = client.get("/")
    next(iter(response))
    assert members() == ["ann", "bob"]
    response.close()
    assert members() == []


async def test_stream_that_is_cut_leaves_only_once(serve):
    streams = []

    async def chunks():
        await room.ajoin("ann")
        try:
            yield "first"
            await asyncio.Future()
        finally:
            streams.append(asyncio.create_task(leave_late()))

    async def leave_late():
        await may_leave.wait()
        return await room.aleave("ann")

    may_leave = asyncio.Event()
    serve(lambda request: StreamingHttpResponse(chunks()))
    first, second = await begin_request(), await begin_request()
    await first.send_input({"type": "http.disconnect"})
    await first.wait(PATIENCE)
    may_leave.set()
    assert await streams[0] is False
    assert await amembers() == ["ann"]
    await second.send_input({"type": "http.disconnect"})
    await second.wait(PATIENCE)
    assert await amembers() == []
    await streams[1]


async def test_task_that_outlives_the_response_keeps_its_member_until_it_ends(serve):
    has_joined, may_end = asyncio.Event(), asyncio.Event()
    tasks = []

    async def work():
        await room.ajoin("task")
        has_joined.set()
        await may_end.wait()
        await room.ajoin("later")

    @serve
    async def view(request):
        await room.ajoin("ann")
        tasks.append(asyncio.create_task(work()))
        await has_joined.wait()
        return HttpResponse()

    await (await begin_request()).wait(PATIENCE)
    assert await amembers() == ["task"]
    may_end.set()
    await asyncio.wait(tasks)
    assert await amembers() == ["later"]
