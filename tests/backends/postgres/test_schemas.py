"""Two sites in schemas of one database share its notifications, and nothing else."""

import pytest
from django.db import connections

from dref_django import Counter
from dref_django.backends.postgres.channels import PAYLOAD_LIMIT
from dref_django.core.commands import Notice, Patch, Write
from dref_django.migrations._layout_2 import CREATE
from dref_django.monitoring.setup_checks import check_separation
from tests.backends.postgres.conftest import OP
from tests.support.kinds import installed
from tests.support.listening import Listening, until
from tests.support.patience import PATIENCE


@pytest.fixture
def staging(database, make_backend, monkeypatch):
    """A backend with the same key prefix in another schema."""
    database.sql(f"CREATE SCHEMA staging; SET search_path = staging; {CREATE}")
    alias = {**connections.settings[database.alias], "OPTIONS": {"options": "-c search_path=staging"}}
    monkeypatch.setitem(connections.settings, "staging", alias)
    backend = make_backend(DATABASE_ALIAS="staging")
    yield backend
    backend.close()
    database.sql("DROP SCHEMA staging CASCADE")


def notify_without_origin(database, backend, notice):
    """As a program in another language may do."""
    ((channel, payload),) = backend.channels.messages([notice])
    database.sql("SELECT pg_notify(%s, %s)", channel, payload)


@pytest.mark.parametrize("expect", [None, 0], ids=["announced by the write", "announced afterwards"])
async def test_change_in_another_schema_is_not_heard(backend, staging, expect):
    async with Listening(backend) as here, Listening(staging) as there:
        await here.feed.subscribe(["flag"], [])
        await there.feed.subscribe(["flag"], [])
        staging.execute([Write("flag", b"on", expect=expect, op=OP)])
        await until(lambda: bool(there.heard.notices))
        backend.execute([Write("flag", b"off", op=OP)])
        await until(lambda: bool(here.heard.notices))
        assert [notice.data for notice in here.heard.notices] == [b"off"]


def test_no_value_makes_a_payload_too_long_beside_its_schema(backend):
    """The server would reject it again and again, and with it all later notifications."""
    notices = [Notice("n", 2, 1, Patch.FULL, bytes(size)) for size in range(5950, 6050)]
    assert max(len(payload) for _, payload in backend.channels.messages(notices, "staging")) <= PAYLOAD_LIMIT


def test_notification_without_a_schema_is_checked_against_the_store(backend, staging, database):
    with installed(backend):
        counter = Counter("n")
        counter.set(1)
        with counter.changes(every=True, timeout=PATIENCE) as stream:
            version = next(stream).version
            notify_without_origin(database, backend, Notice("n", version + 10**9, version, Patch.FULL, 99))
            database.sql(
                "UPDATE dref_entry SET num = 2, version = version + 1 WHERE space = %s AND name = 'n'",
                backend.params.key_prefix,
            )
            notify_without_origin(database, backend, Notice("n", version + 1, version, Patch.FULL, 2))
            assert next(stream).value == 2


async def test_restored_dump_with_a_new_marker_is_a_new_epoch_at_the_heartbeat(make_backend, database):
    async with Listening(make_backend(heartbeat=0.05)) as listening:
        database.sql("UPDATE dref_meta SET value = md5(value) WHERE key = 'marker'")
        await until(lambda: len(set(listening.heard.epochs)) == 2)
        assert listening.heard.downs == []


async def test_new_name_costs_the_same_however_many_are_watched(backend, monkeypatch):
    hashed = []
    of_name = backend.channels.of_name
    monkeypatch.setattr(backend.channels, "of_name", lambda name: hashed.append(name) or of_name(name))
    async with Listening(backend) as listening:
        await listening.feed.subscribe([f"n{number}" for number in range(1000)], [])
        hashed.clear()
        await listening.feed.subscribe(["new"], [])
        await listening.feed.unsubscribe(["n1"], [])
    assert hashed == ["new", "n1"]


def test_migrate_stops_if_the_search_path_leads_to_the_tables_of_another_site(database, settings, monkeypatch):
    def errors(**keys):
        settings.DREF_BACKEND = {"BACKEND": "postgres", "OPTIONS": {"DATABASE_ALIAS": "staging"}, **keys}
        return [each.id for each in check_separation()]

    database.sql("CREATE SCHEMA staging; CREATE TABLE staging.django_migrations ()")
    alias = {**connections.settings[database.alias], "OPTIONS": {"options": "-c search_path=staging,public"}}
    monkeypatch.setitem(connections.settings, "staging", alias)
    try:
        assert errors() == ["dref.E039"]
        assert errors(KEY_PREFIX="staging") == []
        database.sql(f"SET search_path = staging; {CREATE}")
        assert errors() == []
    finally:
        database.sql("DROP SCHEMA staging CASCADE")
