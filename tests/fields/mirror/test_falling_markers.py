"""The "falling" markers that release 0.4.0 has stored are converted once, and then no flush looks for them."""

from contextlib import closing

import pytest

from dref_django.core.commands import Delete, Write
from dref_django.fields.mirror import markers
from dref_django.fields.mirror.changes import ChangedNames
from dref_django.fields.mirror.comparison import Comparison, MirrorSource
from dref_django.fields.mirror.flusher import Flusher
from tests.fields.counted import sent
from tests.fields.mirror.databases import ON_SERVER
from tests.fields.mirror.flushers import backend, columns, once, put_column, rows  # noqa: F401
from tests.fields.shop.models import Article

# ruff: noqa: F811 -- the fixtures are imported

pytestmark = pytest.mark.django_db(databases=["default", "pg"], transaction=True)


@pytest.fixture
def row(backend, rows):
    """A loss has reverted its ref from 2 to 10, release 0.4.0 has marked the column, and then one unit was sold."""
    first = rows[0]
    version = first.score.version() + 1
    put_column(first, 2, version)
    backend.execute([Write(markers.entry(kind, first.score.name), version, ttl=10**9) for kind in ("note", "falling")])
    first.score.decrement()
    return first


def flush(backend, rows):
    """Returns the batches that a new flusher sends for these rows."""
    flusher = Flusher("default", databases=[ON_SERVER])
    with closing(ChangedNames(backend, flusher.sources())) as changed, sent(backend) as batches:
        flusher.flush(flusher.sources(), [row.score.name for row in rows], changed)
    return batches


def is_kept():
    return "in 1 of its rows" in once().err and columns()[0] == 2


def test_flush_reads_only_the_refs_and_three_entries(backend, rows):
    once()
    for count in (1, 3):
        scores = [row.score.increment() for row in rows[:count]]
        assert [len(batch) for batch in flush(backend, rows[:count])] == [count + 3]
        assert columns()[:count] == scores


@pytest.mark.parametrize("backend", ["redis", "cluster"], indirect=True)
@pytest.mark.parametrize("is_flushed_first", [False, True])
def test_column_is_kept_after_the_marker_has_expired(backend, row, is_flushed_first):
    if is_flushed_first:
        flush(backend, [row])
    assert is_kept()
    backend.execute([Delete(markers.entry(kind, row.score.name)) for kind in ("note", "falling")])
    row.score.decrement()
    batches = flush(backend, [row])
    assert not any(markers.read_falling(row.score.name) in batch for batch in batches)
    assert is_kept()
    assert once("--missing=restore").err == ""
    assert row.score.increment() == 3
    assert (once().err, columns()[0]) == ("", 3)


def test_pass_that_is_interrupted_before_it_stores_anything_is_repeated(backend, row):
    comparison = Comparison(backend, MirrorSource(Article.score.field.columns, [ON_SERVER]), ON_SERVER)
    assert [len(found.ahead) for found in iter(comparison.next_page, None)] == [1]
    flush(backend, [row])
    assert is_kept()


def test_pass_that_continues_another_also_converts_the_earlier_rows(backend, row):
    comparison = Comparison(backend, MirrorSource(Article.score.field.columns, [ON_SERVER]), ON_SERVER)
    comparison.position = row.pk
    for found in iter(comparison.next_page, None):
        comparison.record(found)
    comparison.finish()
    assert is_kept()
