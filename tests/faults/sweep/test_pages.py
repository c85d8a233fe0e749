"""The changes that a live page asks for."""

import asyncio

import pytest

from dref_django import Counter, OutcomeUnknown, Unavailable
from dref_django.live.policy import Policy
from tests.faults.sweep.states import ref_state
from tests.live.client import Client

pytestmark = pytest.mark.django_db(transaction=True)

ERRORS = {"unavailable": Unavailable, "outcome-unknown": OutcomeUnknown}
REQUESTS = {"increment": {}, "set": {"value": 1}, "compare_and_set": {"value": 1, "version": 0}}


class Open(Policy):
    def allows(self, user, ref_name, action):
        return True


async def ask(action):
    async with Client() as client:
        await client.expect("hello")
        await client.say(action, name="votes", **REQUESTS[action])
        answer = await client.hear()
    if answer["type"] == "error":
        raise ERRORS[answer["code"]](answer["message"])
    return answer["type"], answer.get("value")


@pytest.mark.parametrize("action", REQUESTS)
def test_write(sweep, settings, action):
    settings.DREF_POLICY = Open
    votes = Counter("votes", history=10)
    sweep(lambda: asyncio.run(ask(action)), ref_state(votes))
