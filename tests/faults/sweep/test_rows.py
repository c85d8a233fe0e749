"""Ref fields and their mirrored columns."""

import pytest
from asgiref.sync import async_to_sync
from django.db.transaction import atomic

from tests.faults.sweep.exceptions import ORPHANS, SAVE
from tests.fields.shop.models import Article

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture(params=["sync", "async"])
def call(request):
    """Calls a method or its async version. Both use this thread's connection to the database."""

    @async_to_sync
    async def acall(function, *args, **kwargs):
        await function(*args, **kwargs)

    def call(target, method, *args, **kwargs):
        if request.param == "sync":
            getattr(target, method)(*args, **kwargs)
        else:
            acall(getattr(target, f"a{method}"), *args, **kwargs)

    return call


def state():
    """The columns, and the refs of two rows, whether or not these exist. `score` is mirrored."""
    refs = [(Article.label.at(pk).get(), Article.score.at(pk).get()) for pk in (1, 2)]
    return list(Article.objects.order_by("pk").values_list("pk", "title", "score")), refs


def no_rows():
    Article.objects.all().delete()


def one_row():
    no_rows()
    Article.objects.create(pk=1, title="old", label="old", score=5)


def edited():
    article = Article(pk=1, title="new")
    article._state.adding = False
    article.label = "new"
    article.score = 6
    return article


def test_save(sweep, call):
    sweep(lambda: call(edited(), "save"), state, one_row, allowed=SAVE)


def test_save_in_atomic(sweep):
    sweep(atomic(lambda: edited().save()), state, one_row, allowed=SAVE)


def test_create(sweep, call):
    sweep(lambda: call(Article.objects, "create", pk=1, label="new", score=6), state, no_rows, allowed=SAVE)


def test_bulk_create(sweep, call):
    def create():
        call(Article.objects, "bulk_create", [Article(pk=pk, label="new", score=6) for pk in (1, 2)])

    sweep(create, state, no_rows, allowed=SAVE)


def test_delete(sweep, call):
    sweep(lambda: call(Article(pk=1), "delete"), state, one_row, allowed=ORPHANS)


def test_bulk_delete(sweep, call):
    sweep(lambda: call(Article.objects.all(), "delete"), state, one_row, allowed=ORPHANS)


def test_decrement_a_mirrored_counter(sweep, call):
    sweep(lambda: call(Article.objects.get().score, "decrement", floor=0), state, one_row)
