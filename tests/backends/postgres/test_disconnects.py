"""A change whose connection ends is sent again only if it cannot have been applied."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest
from django.db import connections

from dref_django.backends.postgres import blocked_rows
from dref_django.core.commands import Add, Read
from dref_django.exceptions import OutcomeUnknown
from example_project.servers.pgbouncer import PgBouncer
from tests.backends.postgres.conftest import OP
from tests.backends.postgres.warming import warm_up
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

END = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE datname = current_database() AND "


@pytest.mark.parametrize("pooler", [None, "declared", "detected"])
def test_shutdown_message_proves_that_nothing_was_changed_unless_a_pooler_may_have_sent_it(
    make_backend, database, monkeypatch, pooler
):
    monkeypatch.setattr(blocked_rows, "FIRST", FOR_EVER)
    backend = make_backend(LISTEN_DSN=database.url if pooler == "declared" else "")
    backend.listener.is_pooled = pooler == "detected"
    warm_up(backend)
    with ThreadPoolExecutor() as threads, psycopg.connect(database.url) as other:
        other.execute("SELECT FROM dref_entry WHERE name = 'n' FOR UPDATE")
        change = threads.submit(backend.execute, [Add("n", 1, op=OP)])
        wait_until(lambda: database.sql(END + "wait_event_type = 'Lock'"), "the change to wait", PATIENCE)
    assert isinstance(change.exception(), OutcomeUnknown) == bool(pooler)
    assert backend.execute([Read("n")])[0].data == (1 if pooler else 2)


@pytest.mark.trial
def test_change_is_applied_once_if_a_pooler_reports_that_it_has_lost_the_server(through, make_backend, database):
    with PgBouncer(through.port) as pooler, closing(make_backend()) as backend:
        connections.settings[database.alias]["PORT"] = str(pooler.port)
        warm_up(backend)
        lost = through.drop_replies(matching=OP)
        assert backend.execute([Add("n", 1, op=OP)])[0].data == 2
        assert lost.is_set()


def test_idle_connection_that_the_server_has_ended_is_not_used_for_a_change(make_backend, database):
    backend = make_backend(LISTEN_DSN=database.url)  # so that the shutdown message proves nothing
    warm_up(backend)
    assert database.sql(END + "application_name = 'dref_django'")
    assert backend.execute([Add("n", 1, op=OP)])[0].data == 2
