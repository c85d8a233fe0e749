"""OFREP: what the protocol's document says about requests and answers, and who may ask for what."""

# ruff: noqa: F811 -- the fixtures are imported

import json
from collections.abc import AsyncGenerator
from typing import cast
from unittest import mock

import pytest
from django.contrib.auth.models import User
from django.test import AsyncClient, Client, override_settings

from dref_django import Counter, DRef, Flag
from dref_django.live.ofrep import MAX_BODY, REFETCH
from dref_django.rollouts.visitor import COOKIE
from tests.live.ofrep_site import FLAGS, ask, flags  # noqa: F401
from tests.rollouts.middleware import MIDDLEWARE
from tests.support.dead_server import DEAD_PORT
from tests.support.kinds import installed, make

pytestmark = pytest.mark.django_db


def attributes(request):
    return {"plan": request.user.plan}


class TestAnswers:
    def test_one_flag(self, flags: dict[str, Flag]) -> None:
        flags["shop-checkout"].roll_out(percent=100, variants={"blue": 1})
        response = ask(Client(), f"{FLAGS}/shop-checkout", "ann")
        assert (response.status_code, response["Content-Type"]) == (200, "application/json")
        assert response.json() == {"key": "shop-checkout", "value": True, "reason": "SPLIT", "variant": "blue"}

    def test_every_reason_is_one_of_the_protocol(self, flags: dict[str, Flag]) -> None:
        flag, seen = flags["shop-checkout"], set()
        for rules in ({}, {"percent": 0}, {"percent": None}, {"staff": True}):
            if rules:
                flag.roll_out(**rules)
            seen.add(ask(Client(), f"{FLAGS}/shop-checkout", "ann").json()["reason"])
        assert seen == {"STATIC", "SPLIT", "UNKNOWN"}

    def test_a_flag_that_is_switched_off_does_not_ask_for_the_clients_default(self, flags):
        flag = flags["shop-checkout"]
        flag.roll_out(percent=100)
        flag.set(False)
        answer = ask(Client(), f"{FLAGS}/shop-checkout", "ann").json()
        assert (answer["value"], answer["reason"]) == (False, "STATIC")

    def test_all_flags_until_they_change(self, flags: dict[str, Flag]) -> None:
        client = Client()
        first = ask(client)
        assert first.json() == {
            "flags": [
                {"key": "shop-checkout", "value": False, "reason": "STATIC", "variant": "off"},
                {"key": "shop-search", "value": False, "reason": "STATIC", "variant": "off"},
            ]
        }
        again = ask(client, If_None_Match=first["ETag"])
        assert (again.status_code, again.content, again["ETag"]) == (304, b"", first["ETag"])
        flags["shop-search"].set(True)
        changed = ask(client, If_None_Match=first["ETag"])
        assert changed.status_code == 200
        assert changed["ETag"] != first["ETag"]

    def test_compressed_answer_that_has_not_changed(self, settings) -> None:
        settings.MIDDLEWARE = ["django.middleware.gzip.GZipMiddleware", *MIDDLEWARE]
        _more = [Flag(f"shop-{number}") for number in range(30)]
        etag = ask(Client(), Accept_Encoding="gzip")["ETag"]
        assert etag.startswith("W/")
        assert ask(Client(), Accept_Encoding="gzip", If_None_Match=etag).status_code == 304

    def test_all_flags_include_texts_and_numbers_but_no_counters_or_structures(self) -> None:
        _refs = DRef("shop-a", "Sale"), DRef("shop-b", 3), DRef("shop-c", None, type=int | None), DRef("hidden", 1)
        _left_out = Counter("shop-visits"), DRef("shop-tags", ["a"])
        values = {each["key"]: each["value"] for each in ask(Client()).json()["flags"]}
        assert values == {"shop-a": "Sale", "shop-b": 3, "shop-checkout": False, "shop-search": False}

    def test_one_failure_leaves_the_other_answers(self, flags: dict[str, Flag], caplog) -> None:
        _refs = DRef("shop-limit", 3), DRef("shop-rate", float("nan"))
        DRef("shop-limit", "").set("confidential")
        flags["shop-search"].set(True)
        response = ask(Client())
        found = {each["key"]: each.get("errorCode", each.get("value")) for each in response.json()["flags"]}
        assert found == {"shop-checkout": False, "shop-limit": "GENERAL", "shop-rate": "GENERAL", "shop-search": True}
        assert b"confidential" not in response.content
        assert "'shop-limit' could not be evaluated" in caplog.text

    def test_attributes_that_raise_leave_the_other_answers(self, flags: dict[str, Flag], settings) -> None:
        settings.DREF_VISITOR_ATTRIBUTES = f"{__name__}.attributes"
        flags["shop-checkout"].roll_out(where={"plan": "pro"})
        flags["shop-search"].set(True)
        checkout, search = ask(Client()).json()["flags"]
        assert (checkout.get("value", False), search["value"]) == (False, True)

    @pytest.mark.parametrize(
        ("body", "code"),
        [
            ("", "PARSE_ERROR"),
            ("{", "PARSE_ERROR"),
            ("[" * MAX_BODY, "PARSE_ERROR"),
            (json.dumps({"context": {"text": "x" * MAX_BODY}}), "PARSE_ERROR"),
            ("[]", "INVALID_CONTEXT"),
            ('{"context": null}', "INVALID_CONTEXT"),
            ('{"context": {"targetingKey": 7}}', "INVALID_CONTEXT"),
        ],
        ids=lambda text: text[:30],
    )
    def test_request_that_makes_no_sense(self, body: str, code: str) -> None:
        for url, key in ((FLAGS, {}), (f"{FLAGS}/shop-checkout", {"key": "shop-checkout"})):
            response = Client().post(url, body, content_type="application/json")
            answer = response.json()
            assert (response.status_code, answer.pop("errorDetails")) != (400, "")
            assert answer == {**key, "errorCode": code}
        assert Client().put(FLAGS).status_code == 405


class TestRights:
    def test_forbidden_flag_looks_like_none(self) -> None:
        answers = [ask(Client(), f"{FLAGS}/{name}") for name in ("secret", "nothing", "dref.rollout\x1fsecret")]
        assert [answer.status_code for answer in answers] == [404] * 3
        assert answers[0].json() == {"key": "secret", "errorCode": "FLAG_NOT_FOUND"}

    @override_settings(DREF_POLICY=None)
    def test_by_default_only_staff_may(self) -> None:
        assert ask(Client()).json() == {"flags": []}
        client = Client()
        client.force_login(User.objects.create(username="ann", is_staff=True, is_superuser=True))
        assert "secret" in [flag["key"] for flag in ask(client).json()["flags"]]

    def test_client_cannot_say_who_it_is(self, flags: dict[str, Flag]) -> None:
        ann = User.objects.create(username="ann", is_staff=True)
        flags["shop-checkout"].roll_out(users=[ann], staff=True, where={"plan": "pro"}, percent=None)
        context = {"targetingKey": str(ann.pk), "user": ann.pk, "is_staff": True, "staff": True, "plan": "pro"}
        client = Client()

        def value() -> bool:
            response = client.post(FLAGS, {"context": context}, content_type="application/json")
            return cast("bool", response.json()["flags"][0]["value"])

        assert value() is False
        client.force_login(ann)
        assert value() is True

    def test_percentage_goes_by_the_key_of_each_request(self, flags: dict[str, Flag]) -> None:
        flag = flags["shop-checkout"]
        flag.roll_out(percent=50)
        keys = [str(number) for number in range(30)]

        def values(client: Client) -> list[bool]:
            return [ask(client, f"{FLAGS}/shop-checkout", key).json()["value"] for key in keys]

        assert values(Client()) == [flag.on(key) for key in keys]
        browser = Client()
        ask(browser)  # as a page without a targeting key: the visitor gets the cookie that all pages go by
        assert browser.cookies[COOKIE].value
        assert values(browser) == values(Client())
        browser.force_login(User.objects.create(username="ann"))
        assert len(set(values(browser))) == 1


async def test_stream_says_when_to_ask_again(flags: dict[str, Flag]) -> None:
    client = AsyncClient()
    answer = await client.post(FLAGS, {"context": {}}, content_type="application/json")
    assert answer.json()["eventStreams"] == [{"type": "sse", "endpoint": {"requestUri": FLAGS}}]
    for on in [True, False] * 20:  # however soon the change comes after the first event
        stream = await client.get(FLAGS)
        assert stream["Content-Type"] == "text/event-stream"
        content = getattr(stream, "streaming_content")  # noqa: B009 -- unknown to the stubs
        events = cast("AsyncGenerator[bytes]", aiter(content))
        assert await anext(events) == REFETCH.encode()
        await flags["shop-search"].aset(on)
        assert await anext(events) == REFETCH.encode()
        await events.aclose()


async def test_tabs_share_their_subscriptions(flags):
    flag = flags["shop-search"]
    with mock.patch.object(flag, "on_change", wraps=flag.on_change) as subscribed:
        streams = [aiter((await AsyncClient().get(FLAGS)).streaming_content) for _ in range(3)]
        assert [await anext(each) for each in streams] == [REFETCH.encode()] * 3
    assert subscribed.call_count == 1
    while streams:
        await flag.aset(not await flag.aget())
        assert [await anext(each) for each in streams] == [REFETCH.encode()] * len(streams)
        await streams.pop(0).aclose()


@override_settings(DREF_POLICY=None)
async def test_stream_is_not_for_those_who_may_watch_nothing() -> None:
    assert (await AsyncClient().get(FLAGS)).status_code == 204


def test_stream_needs_an_asgi_server() -> None:
    assert Client().get(FLAGS).status_code == 501


async def test_stream_follows_a_text() -> None:
    banner = DRef("shop-banner", "")
    events = aiter((await AsyncClient().get(FLAGS)).streaming_content)
    assert await anext(events) == REFETCH.encode()
    await banner.aset("Sale")
    assert await anext(events) == REFETCH.encode()
    await events.aclose()


def test_outage_fails_the_request_so_that_clients_keep_their_values(request):
    with installed(make("redis", request, options={"URL": f"redis://127.0.0.1:{DEAD_PORT}"}, timeout=0.05)):
        assert [ask(Client(), url, "ann").status_code for url in (FLAGS, f"{FLAGS}/shop-checkout")] == [503, 503]
