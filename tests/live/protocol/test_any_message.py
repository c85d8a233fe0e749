"""Whatever a page sends over a socket or in a poll, it gets an answer or an error of the protocol."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dref_django import Counter
from dref_django.live.polling import timeouts
from dref_django.testing import isolate
from tests.live.client import Client, OnlyTest
from tests.live.polling.client import HEADERS, URL, Poller
from tests.support.near_valid import altered_data, altered_text, many_examples
from tests.support.patience import PATIENCE

NAMES = ["test.a", "dref.changed:test.a", "dref.column:auth.user.email:1", "dref.part:x:test.a"]
WATCH = {"names": NAMES, "tickets": {"test.b\x1edefault": "a:b"}, "rights": {"test.a": "a:b"}, "id": 1}
MESSAGES = [
    {"type": "watch", **WATCH, "prefixes": ["test.open."], "resume": {"test.a": ["epoch", 1]}},
    {"type": "unwatch", "names": ["test.a"], "prefixes": ["test.open."]},
    {"type": "resync", "names": ["test.a"]},
    {"type": "follow", "logs": {"key": {"name": "test.log", "after": None, "last": 1, "ticket": ""}}},
    {"type": "unfollow", "logs": ["key"]},
    {"type": "increment", "name": "test.a", "amount": 1},
    {"type": "set", "name": "test.b", "value": {"a": ["b"]}},
    {"type": "compare_and_set", "name": "test.b", "value": 1, "version": 0},
    {"type": "join", "rooms": ["test.room"]},
    {"type": "leave", "rooms": ["test.room"]},
    {"type": "pong", "ping": 1},
]


class AnyAction(OnlyTest):
    def allows(self, user, ref_name, action):
        return True


@pytest.fixture(autouse=True)
def _site(settings, monkeypatch):
    settings.DREF_POLICY = f"{__name__}.AnyAction"
    settings.ROOT_URLCONF = "tests.live.polling.client"
    monkeypatch.setattr(timeouts, "TIMEOUT", PATIENCE)


def altered_json(*messages):
    return altered_data(*messages).map(json.dumps) | altered_text(*map(json.dumps, messages))


@pytest.mark.asyncio
@many_examples
@given(text=altered_json(*MESSAGES))
async def test_socket_still_answers_after_any_message(text):
    with isolate():
        async with Client() as client:
            await client.say_text(text or " ")  # the test client cannot send an empty frame
            await client.say("unwatch", id="last")
            while (answer := await client.hear()).get("id") != "last":
                # "failed" is the code for an unexpected exception, but also for a name that no room may have.
                assert answer.get("code") != "failed" or "rooms" in answer


@many_examples
@given(text=altered_json(WATCH, {"pass": "PASS", "seen": "SEEN", "marks": "MARKS"}), is_get=st.booleans())
def test_any_poll_is_answered_or_is_a_bad_request(client, text, is_get):
    if "PASS" in text:
        page = Poller(Counter("test.a").name, browser=client)
        page.poll()
        text = text.replace("SEEN", page.seen["test.a"]).replace("MARKS", page.state["marks"])
        text = text.replace("PASS", page.state["pass"])
    if is_get:
        response = client.get(URL, headers={**HEADERS, "DRef-Poll": text})
    else:
        response = client.post(URL, text.encode(errors="surrogateescape"), "application/json", headers=HEADERS)
    outcome = (response.status_code, response.json().get("code"))
    assert outcome in [(200, None), (400, "malformed"), (400, "invalid-name")]
