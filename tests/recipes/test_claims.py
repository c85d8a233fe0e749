"""The manual's ways to claim a row or a quota, run as printed."""

from functools import partial
from types import SimpleNamespace

import pytest
from django.db.transaction import atomic

from dref_django import Counter, DRefError, join_transaction, lock
from dref_django.testing import ManualClock, isolate
from tests.fields.shop.models import Article, Author
from tests.recipes.manual import example


@pytest.mark.django_db
@pytest.mark.usefixtures("dref_isolated")
@pytest.mark.parametrize("function", ["assign", "assign_with_lock"])
def test_one_of_two_agents_who_have_loaded_a_ticket_gets_it(function):
    names = {"Ticket": Article, "lock": lock}
    exec(example("docs/guide/locks.md", "def assign(").replace("assignee", "author"), names)  # noqa: S102
    ann, bob = Author.objects.create(), Author.objects.create()
    first = Article.objects.create()
    second = Article.objects.get()
    assert [names[function](first, ann), names[function](second, bob)] == [True, False]
    assert Article.objects.get().author == ann


@pytest.mark.django_db(transaction=True, databases=["default", "pg"])
class TestOnPostgres:
    @pytest.fixture(autouse=True)
    def _configured(self, settings):
        settings.DREF_BACKEND = {"BACKEND": "postgres", "OPTIONS": {"DATABASE_ALIAS": "pg"}}

    def test_rollback_refunds_the_quota(self):
        def fail():
            raise OSError

        names = {}
        for function in ("may_export", "export_in_transaction"):
            exec(example("docs/guide/recipes/quota.md", f"def {function}("), names)  # noqa: S102
        names["atomic"] = partial(atomic, "pg")
        user = SimpleNamespace(pk=7)
        with isolate(backend="settings"):
            names["export_in_transaction"](user, lambda: None)
            with pytest.raises(OSError):  # noqa: PT011
                names["export_in_transaction"](user, fail)
            assert names["exports_of"](user).get() == 1

    def test_isolated_test_is_told_how_to_join(self):
        with isolate(), pytest.raises(DRefError, match=r'Use isolate\(backend="settings"\)'):
            join_transaction()
        clock = ManualClock()
        with isolate(backend="settings", clock=clock), atomic("pg"), join_transaction():
            Counter("exports").increment(ttl=10)
            clock.advance(11)
            assert Counter("exports").get() == 0
