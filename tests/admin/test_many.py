"""100,000 refs."""

import psycopg
import pytest
import redis
from django.db import connections
from django.test import Client

from dref_django import DRef
from dref_django.backends import Backend
from dref_django.backends.base import Executed
from dref_django.backends.postgres import PostgresBackend
from dref_django.backends.redis.keys import Keys
from tests.admin.conftest import ROOT
from tests.support.patience import PATIENCE

pytestmark = [pytest.mark.django_db, pytest.mark.trial]

COUNT = 100_000


ON_REDIS = """
for n = 0, ARGV[2] - 1 do
  local name = string.format('shop.n%06d', n)
  redis.call('HSET', ARGV[1] .. name .. '}', 'v', string.format('%.0f', 1700000000000000 + n), 'i', 1)
  redis.call('ZADD', KEYS[1], 0, name)
end
"""
ON_POSTGRES = """
INSERT INTO dref_entry (space, name, num, version, existed)
SELECT %s, 'shop.n' || to_char(n, 'FM000000'), 1, 1700000000000000 + n, true FROM generate_series(0, %s) AS n
"""


def fill(backend: Backend) -> None:
    """In one step on the server: 100,000 writes would take ten times as long."""
    if isinstance(backend, PostgresBackend):
        given = connections.settings[backend.address.alias]
        place = {"host": given["HOST"], "port": given["PORT"], "user": given["USER"], "dbname": given["NAME"]}
        with psycopg.connect(**place) as direct:
            direct.execute(ON_POSTGRES, (backend.params.key_prefix, COUNT - 1))
        return
    DRef("first", 0).set(1)  # from now on the server knows that the prefix is ours
    keys = Keys(backend.params.key_prefix, 0)
    with redis.Redis.from_url(backend.params.options["URL"], socket_timeout=PATIENCE) as direct_:
        direct_.eval(ON_REDIS, 1, keys.names, keys.opening, COUNT)


@pytest.mark.parametrize("served_backend", ["redis", "postgres"], indirect=True)
def test_first_page_reads_few_of_them(
    served_backend: Backend, superuser: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """How long it takes is shown by `python -m benchmarks admin`."""
    fill(served_backend)
    DRef("first", 0).delete()
    batches: list[Executed] = []
    monkeypatch.setattr(served_backend, "observers", (batches.append,))
    page = superuser.get(ROOT)
    stored = [row["ref"].name for row in page.context["rows"] if row["ref"].version]
    assert stored[0] == "shop.n000000"
    assert ("shop.", f"{ROOT}?prefix=shop.") in page.context["branches"]
    assert len(stored) <= sum(len(reply.page) for batch in batches for reply in batch.replies) < COUNT / 100
    following = superuser.get(page.context["following"])
    assert following.context["rows"][0]["ref"].name == f"shop.n{len(stored):06}"
    leaf = superuser.get(ROOT, {"prefix": "shop.n09999"})
    assert len(leaf.context["rows"]) == 10
    page = superuser.get(ROOT, {"q": "N099999"})
    while page.context["stopped_early"] and not page.context["rows"]:
        page = superuser.get(page.context["following"])
    assert [row["ref"].name for row in page.context["rows"]] == ["shop.n099999"]
