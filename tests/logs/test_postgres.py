"""The room that a log takes on PostgreSQL."""

import pytest

from dref_django import Log
from dref_django.logs.pages import PAGE_SIZE
from tests.backends.postgres.conftest import Database
from tests.logs.conftest import entries, filled, seen
from tests.support.kinds import installed, make


@pytest.fixture
def backend(request):
    with installed(make("postgres", request)) as backend:
        yield backend


def test_small_events_leave_no_copies_of_their_page_in_toast(backend, postgres_tables):
    database = Database(postgres_tables)
    database.sql("VACUUM FULL dref_entry")  # free room would hide the growth

    def toast_size():
        return database.sql("SELECT pg_relation_size(reltoastrelid) FROM pg_class WHERE relname = 'dref_entry'")[0][0]

    before = toast_size()
    filled(Log("orders", keep=1000), ["x" * 100] * 200)
    assert toast_size() == before


def test_larger_events_still_share_large_pages(backend):
    filled(Log("orders", keep=1000), ["x" * 1000] * 7)
    assert len(entries("orders")) == 1


def test_writers_with_large_and_with_small_pages_share_a_log(backend, monkeypatch):
    """A process of an earlier release fills pages of 8 KB."""
    log, values = Log("orders", keep=150), [f"{number:100}" for number in range(300)]
    for start, inline_size in zip(range(0, 300, 75), [0, backend.inline_size] * 2, strict=True):
        monkeypatch.setattr(backend, "inline_size", inline_size)
        filled(log, values[start : start + 75])
    assert seen(log.read()) == values[-150:]
    assert max(row.size for row in entries("orders")) > PAGE_SIZE // 2
