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
    """The same store as `production`, in a test run that is still starting."""
    monkeypatch.setattr(isolation, "run", isolation.Run())
    del settings.DREF_TEST_BACKEND
    params = production.params
    settings.DREF_BACKEND = {"BACKEND": "postgres", "KEY_PREFIX": params.key_prefix, "OPTIONS": params.options}
    return make_backend()


def begin_tests():
    isolation.run.is_pytest = isolation.run.has_usual_setup = True


def contents_of(backend):
    with backend.read_contents() as contents:
        return {row.name: row.data for row in contents.rows}


async def test_tests_see_the_changes_of_the_start_up_and_make_their_own_in_memory(backend, production):
    version = production.execute([Write("updated", 1)])[0].version
    backend.execute([Write("updated", 2, expect=version), Add("sold", 5), Write("default", 1)])
    await backend.aexecute([Write("default", 9, expect=0)])
    backend.execute([Acquire("lock", "start-up/1", 10**9)])
    production.execute([Write("only on the site", 1)])
    assert "only on the site" in contents_of(backend)
    begin_tests()
    assert (await backend.aexecute([Add("sold", 1)]))[0].data == 6
    assert backend.execute([Acquire("lock", "test/1", 10**9)])[0].status is Status.APPLIED
    assert contents_of(backend) == {"updated": 2, "sold": 6, "default": 1}
    assert contents_of(production)["sold"] == 5


async def test_tests_are_not_notified_of_the_sites_changes(backend, production):
    with patch.object(backend, "stand_in", None):
        unfiltered = Listening(backend)
    begin_tests()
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
    backend.joined()
    assert "a rollback will not undo" not in caplog.text
    begin_tests()
    backend.joined()
    assert "a rollback will not undo" in caplog.text
