"""Memory takes the place of the site's database while tests run without a test database."""

from unittest.mock import patch

import pytest

from dref_django.backends import isolation
from dref_django.core.commands import Acquire, Add, Status, Write
from tests.support.listening import Listening, until


@pytest.fixture
def production(make_backend):
    return make_backend()


@pytest.fixture
def backend(production, make_backend, settings, monkeypatch):
    """The same store as `production`, in a test run without a test database."""
    monkeypatch.setattr(isolation, "run", isolation.Run())
    del settings.DREF_TEST_BACKEND
    params = production.params
    settings.DREF_BACKEND = {"BACKEND": "postgres", "KEY_PREFIX": params.key_prefix, "OPTIONS": params.options}
    return make_backend()


def contents_of(backend):
    with backend.read_contents() as contents:
        return {row.name: row.data for row in contents.rows}


async def test_run_has_its_values_and_locks_in_memory(backend, production):
    production.execute([Write("sold", 500), Write("only on the site", 1)])
    production.execute([Acquire("lock", "site/1", 10**9)])
    backend.execute([Add("sold", 5)])
    assert (await backend.aexecute([Add("sold", 1)]))[0].data == 6
    assert backend.execute([Acquire("lock", "test/1", 10**9)])[0].status is Status.APPLIED
    assert contents_of(backend) == {"sold": 6}
    assert contents_of(production)["sold"] == 500


def test_naming_the_sites_backend_for_the_tests_changes_nothing(production, backend, make_backend, settings):
    settings.DREF_TEST_BACKEND = settings.DREF_BACKEND
    make_backend().execute([Write("sold", 1)])
    assert "sold" not in contents_of(production)


async def test_tests_are_not_notified_of_the_sites_changes(backend, production):
    with patch.object(backend, "stand_in", None):
        unfiltered = Listening(backend)
    async with Listening(backend) as listening, unfiltered:
        for each in (listening, unfiltered):
            await each.feed.subscribe(["sold"], [])
        production.execute([Write("sold", 500)])
        await until(lambda: unfiltered.heard.notices)
        backend.execute([Write("sold", 1)])
        await until(lambda: listening.heard.notices)
        assert [notice.data for notice in listening.heard.notices] == [1]
        backend.listener.close()
        await unfiltered.ups(2)
        assert (listening.heard.epochs, len(listening.heard.downs)) == (unfiltered.heard.epochs, 1)


def test_joining_warns_only_if_the_values_are_in_memory(backend, caplog):
    isolation.run.has_ended = True
    backend.joined()
    assert "a rollback will not undo" not in caplog.text
    isolation.run.has_ended = False
    backend.joined()
    assert "a rollback will not undo" in caplog.text
