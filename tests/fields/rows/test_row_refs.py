"""What a row's ref shows and changes around transactions, locks and event loops."""

import pytest
from django.db.transaction import atomic, set_rollback
from django.template import Context, Template

from dref_django import Counter, InvalidValue, backends, join_transaction, lock
from dref_django.fields import UnsavedRow
from dref_django.rollouts.testing import override_flag
from tests.fields.shop.models import Article
from tests.support.kinds import installed, make

pytestmark = [pytest.mark.django_db(databases=["default", "pg"], transaction=True), pytest.mark.usefixtures("memory")]


@pytest.mark.parametrize(("field", "value"), [("views", 5), ("featured", True), ("label", "new")])
@pytest.mark.parametrize("using", [None, "default"])
def test_on_commit_waits_for_the_rows_database_or_the_given_one(field, value, using):
    ref = getattr(Article.objects.using("pg").create(), field)
    with atomic(using or "pg"):
        ref.on_commit(using).set(value)
        assert ref.get() != value
    assert ref.get() == value


def test_saved_value_shows_in_a_list_but_not_in_the_near_cache_before_its_commit():
    rows = Article.objects.bulk_create([Article(views=1), Article(views=1)])
    elsewhere = Counter(rows[0].views.name)
    assert elsewhere.peek() == 1
    with atomic():
        rows[0].views = 5
        rows[0].save()
        assert [row.views.loaded for row in Article.objects.order_by("pk")] == [5, 1]
        assert (Article.objects.earliest("pk").views.get(), elsewhere.peek()) == (5, 1)
        set_rollback(True)


def test_instance_does_not_keep_a_joined_change_that_was_rolled_back(request):
    with installed(make("postgres", request, options={"DATABASE_ALIAS": "pg"})):
        row = Article.objects.using("pg").create(views=5)
        with atomic("pg"), join_transaction():
            row.views.increment()
            set_rollback(True, "pg")
        assert row.views.loaded == 5


def test_instance_keeps_its_change_if_an_earlier_read_is_answered_later(monkeypatch):
    row, backend = Article.objects.create(views=5), backends.get_backend()

    def overtaken(commands):
        monkeypatch.undo()
        replies = backend.execute(commands)
        row.views.increment()  # as another task may
        return replies

    monkeypatch.setattr(backend, "execute", overtaken)
    assert (row.views.get(), row.views.loaded) == (5, 6)


def test_value_that_is_assigned_but_not_saved_cannot_be_changed():
    row = Article.objects.create()
    row.views = 5
    with pytest.raises(UnsavedRow):
        row.views.increment()


def test_loaded_follows_override_flag_but_a_save_does_not_store_it():
    row = Article.objects.create()
    with override_flag(row.featured, True):
        assert Article.objects.get().featured.loaded is True
        row.full_clean(exclude=["title", "author"])
        row.save()
    assert row.featured.loaded is False


def test_stored_row_refuses_the_ref_of_another_row():
    row, other = Article.objects.create(), Article.objects.create()
    with pytest.raises(InvalidValue):
        row.views = other.views


@pytest.mark.usefixtures("asynchronous")
async def test_async_code_sorts_and_formats_values_also_under_a_lock():
    await Article.objects.abulk_create([Article(views=2), Article(views=1)])
    rows = [row async for row in Article.objects.order_by("pk")]
    page = Template('{% for row in rows|dictsort:"views" %}{{ row.views }}{% endfor %}')
    assert page.render(Context({"rows": rows})) == "12"
    async with lock("report"):
        assert str(rows[0].views) == "2"
