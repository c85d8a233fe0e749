"""Server-Sent Events: the stream of the websocket from a plain async view, under the same rights."""

from typing import Any

import pytest
from asgiref.sync import sync_to_async
from django.conf import settings as django_settings
from django.contrib.auth import get_user_model
from django.contrib.auth.models import Permission
from django.contrib.sessions.backends.db import SessionStore
from django.middleware.gzip import GZipMiddleware
from django.test import AsyncRequestFactory, RequestFactory
from django.test import Client as HttpClient
from django.utils.functional import SimpleLazyObject

from dref_django import Counter, DRef
from dref_django.live.sse import events
from dref_django.testing import ManualClock
from tests.live.client import Person
from tests.live.event_streams import Events, listening

pytestmark = pytest.mark.asyncio


async def test_brings_the_snapshot_then_every_change() -> None:
    text = DRef("test.text", default="a" * 100)
    async with listening("name=test.text&prefix=test.open.") as stream:
        await stream.expect("watching", names=["test.text"], prefixes=["test.open."])
        await stream.expect("snapshot", name="test.text", deleted=True)
        await text.aset("a" * 100)
        await stream.expect("snapshot", name="test.text")  # a default has an epoch of its own
        await text.aset("a" * 99 + "b")
        await stream.expect("splice", name="test.text", insert="b")
        await Counter("test.open.count").aincrement()
        await stream.expect("snapshot", name="test.open.count", text="1")


async def test_last_event_id_resumes_all_that_the_page_holds() -> None:
    first, second = Counter("test.a"), Counter("test.b")
    await first.aset(1)
    async with listening("name=test.a&name=test.b") as stream:
        await stream.expect("watching")
        await stream.expect("snapshot")
        await stream.expect("snapshot")
        held = stream.last_id
        await second.aset(2)
        assert (await stream.hear())["name"] == "test.b"  # else it might reach the next stream as a later change
    async with listening("name=test.a&name=test.b", **{"Last-Event-ID": held}) as stream:
        await stream.expect("watching")
        told = [await stream.hear(), await stream.hear()]
        assert {(message["type"], message["name"]) for message in told} == {
            ("current", "test.a"),
            ("snapshot", "test.b"),
        }


async def test_stream_with_too_many_names_for_an_id_stops_writing_one_for_good() -> None:
    for index in range(100):
        await Counter(f"test.open.{index}").aset(1)
    async with listening("prefix=test.open.") as stream:
        await stream.expect("watching")
        for _ in range(100):
            await stream.expect("snapshot")
        assert stream.last_id == ""
        assert 10 < stream.ids < 100


async def test_gzip_middleware_leaves_the_stream_alone() -> None:
    async def view(request: Any) -> Any:
        return await events(request)

    request = AsyncRequestFactory().get("/dref/events/?name=test.a", headers={"Accept-Encoding": "gzip"})
    response = await GZipMiddleware(view)(request)  # type: ignore[misc]
    stream = Events(response)
    await stream.expect("hello")
    await stream.expect("watching")
    await stream.close()


@pytest.mark.parametrize("held", ["", "7", "{", "[]", '{"test.a": 1}', '{"test.a": ["e", true]}', "[" * 5000])
async def test_foreign_last_event_id_is_ignored(held: str) -> None:
    async with listening("name=test.a", **{"Last-Event-ID": held}) as stream:
        await stream.expect("watching")
        await stream.expect("snapshot", name="test.a")


async def test_what_the_policy_denies_is_an_error_in_the_stream() -> None:
    async with listening("name=test.a&name=test.secret&name=%00") as stream:
        await stream.expect("error", code="invalid-name")
    async with listening("name=test.a&name=test.secret") as stream:
        await stream.expect("error", code="forbidden", names=["test.secret"])
        await stream.expect("watching", names=["test.a"])


async def test_heartbeat_tells_that_the_server_is_there_and_a_slow_page_stays(
    limits: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    limits(HEARTBEAT=0.05)
    monkeypatch.setattr(
        "dref_django.live.delivery.outbox.time", ManualClock()
    )  # a ping that waits for an answer is the last
    async with listening("name=test.a") as stream:
        await stream.expect("watching")
        await stream.expect("snapshot")
        for _ in range(3):
            await stream.expect("ping")


async def test_page_of_another_origin_is_refused(settings: Any) -> None:
    factory = AsyncRequestFactory()
    refused = await events(factory.get("/dref/events/", headers={"Origin": "http://evil.example"}))
    assert refused.status_code == 403
    async with listening("name=test.a", Origin="http://testserver") as stream:
        await stream.expect("watching")


async def test_other_methods_and_servers_without_asgi_are_refused() -> None:
    assert (await events(AsyncRequestFactory().post("/dref/events/"))).status_code == 405
    assert (await events(RequestFactory().get("/dref/events/"))).status_code == 501


@pytest.mark.usefixtures("default_policy")
async def test_default_policy_denies_strangers_and_lets_staff_listen() -> None:
    async with listening("name=anything", Person(is_staff=False)) as stream:
        await stream.expect("error", code="forbidden")
    async with listening("name=anything", Person()) as stream:
        await stream.expect("watching", names=["anything"])


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("default_policy")
async def test_logging_out_ends_the_rights_at_once() -> None:
    def log_in() -> HttpClient:
        user = get_user_model().objects.create_user("staff", is_staff=True)
        user.user_permissions.add(Permission.objects.get(codename="view_ref"))
        http = HttpClient()
        http.force_login(user)
        return http

    http = await sync_to_async(log_in)()
    session = SessionStore(http.cookies[django_settings.SESSION_COOKIE_NAME].value)
    async with listening("name=anything", session=session) as stream:
        await stream.expect("watching", names=["anything"])
        await stream.expect("snapshot")
        await sync_to_async(http.logout)()
        await stream.expect("error", code="forbidden", names=["anything"])


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("default_policy")
@pytest.mark.parametrize("session_is", ["absent", "anonymous", "another user's"])
async def test_user_of_a_middleware_counts_until_the_session_is_logged_out(session_is):
    users, http, session = get_user_model().objects, HttpClient(), None
    await users.acreate(username="ann", is_staff=True, is_superuser=True)
    if session_is == "another user's":
        await http.aforce_login(await users.acreate(username="bob"))
    if session_is != "absent":
        session = await http.asession()
    user = SimpleLazyObject(lambda: users.get(username="ann"))
    async with listening("name=anything", user, session=session) as stream:
        await stream.expect("watching", names=["anything"])
        await stream.expect("snapshot")
        if session_is == "another user's":
            await sync_to_async(http.logout)()
            await stream.expect("error", code="forbidden", names=["anything"])


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("default_policy")
async def test_user_who_has_logged_out_since_the_handshake_has_no_rights():
    ann, http = await get_user_model().objects.acreate(username="ann", is_staff=True, is_superuser=True), HttpClient()
    await http.aforce_login(ann)
    session = await http.asession()
    await session.akeys()  # as the authentication has
    await sync_to_async(http.logout)()
    async with listening("name=anything", ann, session=session) as stream:
        await stream.expect("error", code="forbidden", names=["anything"])
