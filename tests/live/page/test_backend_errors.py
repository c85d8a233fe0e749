"""A backend's error goes to the log and not to the page. Other errors keep their text."""

import psycopg
import pytest
from django.db import connections

from dref_django import Counter, DRefError, OutcomeUnknown, Unavailable
from dref_django.live.page import writes
from dref_django.live.policy import Policy
from tests.backends.deadlines import two_attempts
from tests.live.client import Client
from tests.settings import NOWHERE_REDIS
from tests.support.kinds import installed, make

UNCHANGED = "nothing was changed; the server's log says why"
REQUESTS = {
    "increment": {"name": "votes"},
    "set": {"name": "votes", "value": 1},
    "compare_and_set": {"name": "votes", "value": 1, "version": 0},
    "join": {"rooms": ["votes"]},
}


class Open(Policy):
    def allows(self, user, ref_name, action):
        return True


class VotingClosed(DRefError):
    pass


class OutOfHours(Unavailable):
    pass


@pytest.fixture(autouse=True)
def _site(settings):
    settings.DREF_POLICY = Open
    writes.failure_log.__init__()


@pytest.fixture
def outage(request):
    with two_attempts(), installed(make("redis", request, options={"URL": NOWHERE_REDIS})):
        yield


async def error_of(action, **fields):
    async with Client() as client:
        await client.expect("hello")
        await client.say(action, **(REQUESTS[action] | fields))
        answer = await client.expect("error")
    return answer["code"], answer["message"]


@pytest.mark.parametrize("action", REQUESTS)
async def test_outage_is_logged_once_and_not_as_a_denial(outage, action, caplog):
    for _ in range(2):
        assert await error_of(action) == ("unavailable", UNCHANGED)
    (record,) = [each for each in caplog.records if "a page" in each.message]
    assert "'votes'" in record.message
    assert "127.0.0.1" in record.message
    assert not hasattr(record, "dref_event")


async def test_reason_of_a_database_that_rejects_the_change_is_only_logged(
    request, postgres_server, own_postgres_tables, caplog
):
    name = connections.settings[own_postgres_tables]["NAME"]
    with psycopg.connect(postgres_server.url, dbname=name) as connection:
        connection.execute("DROP SCHEMA public CASCADE")
    with installed(make("postgres", request, options={"DATABASE_ALIAS": own_postgres_tables})):
        assert await error_of("increment") == ("failed", UNCHANGED)
    assert "lacks the tables" in caplog.text


@pytest.mark.parametrize(
    ("kind", "code", "text"),
    [
        (DRefError, "failed", UNCHANGED),
        (OutcomeUnknown, "outcome-unknown", "it may have been changed; the server's log says why"),
        (VotingClosed, "failed", "the reason"),
        (OutOfHours, "unavailable", "the reason"),
    ],
)
async def test_only_a_projects_own_error_keeps_its_text(kind, code, text):
    class Failing(Counter):
        async def aincrement(self, amount=1):
            raise kind("the reason") from Unavailable("the server is down")

    votes = Failing("failing")
    assert await error_of("increment", name=votes.name) == (code, text)


async def test_bound_of_a_counter_keeps_its_text():
    class Stock(Counter):
        async def aincrement(self, amount=1):
            return await super().aincrement(amount, ceiling=3)

    stock = Stock("seats")
    _, text = await error_of("increment", name=stock.name, amount=4)
    assert "ceiling of 3" in text
