"""What the packages do with a model is not changed by its ref fields, and they lose no value of them."""

import re
from collections.abc import Iterator
from importlib import import_module
from importlib.metadata import version

import django_filters
import factory
import pytest
import reversion
from django.contrib.auth.models import User
from django.core import checks
from django.core.exceptions import FieldError
from django.core.files.uploadedfile import SimpleUploadedFile
from django.core.management import call_command
from django.db import transaction
from django.db.models.signals import post_save
from django.test import Client
from import_export import fields, resources, widgets
from simple_history.utils import bulk_create_with_history

from dref_django import Counter, backends
from dref_django.core.commands import Read
from dref_django.fields.checks import check_fields
from dref_django.testing import isolate
from tests.ecosystem.library.models import ArtProject, Book, Genre, Leaflet, Page, Poll, Post, Project
from tests.fields.counted import sent
from tests.support.processes import ROOT

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def _own_values() -> Iterator[None]:
    with isolate():
        yield


@pytest.fixture
def book() -> Book:
    return Book.objects.create(title="a", views=5, featured=True, reactions={"wow": 1}, score=9)


def test_project_passes_its_checks() -> None:
    import_module("tests.ecosystem.urls")
    assert checks.run_checks() == []


class BookResource(resources.ModelResource):
    reactions = fields.Field("reactions", "reactions", widget=widgets.JSONWidget())

    class Meta:
        model = Book


class TestImportExport:
    def test_file_that_is_exported_and_imported_keeps_every_value(self, book: Book) -> None:
        dataset = BookResource().export()
        assert (dataset["views"], dataset["featured"], dataset["reactions"]) == (["5"], ["1"], ['{"wow": 1}'])
        book.views.increment()
        result = BookResource().import_data(dataset, raise_errors=True)
        assert result.totals["update"] == 1
        found = Book.objects.get()
        assert (found.views.get(), found.featured.get(), found.reactions.get()) == (5, True, {"wow": 1})

    @pytest.mark.django_db(transaction=True)
    def test_admins_preview_counts_unless_the_increment_waits_for_the_commit(self, admin_client, request):
        at_once = Counter("at-once")
        at_commit = Counter("at-commit")

        def count(**_):
            at_once.increment()
            at_commit.on_commit().increment()

        post_save.connect(count, Book, weak=False)
        request.addfinalizer(lambda: post_save.disconnect(count, Book))
        upload = {"format": "0", "resource": "0", "import_file": SimpleUploadedFile("books.csv", b"id,title\n,a\n")}
        preview = admin_client.post("/admin/library/book/import/", upload)
        assert (at_once.get(), at_commit.get()) == (1, 0)
        admin_client.post("/admin/library/book/process_import/", preview.context["confirm_form"].initial)
        assert (at_once.get(), at_commit.get(), Book.objects.count()) == (2, 1, 1)

    def test_admin_exports(self, book: Book, client: Client) -> None:
        client.force_login(User.objects.create_superuser("a"))
        data = {"format": "0", "bookresource_id": "on", "bookresource_views": "on", "resource": "0"}
        assert client.post("/admin/library/book/export/", data).content.decode().split() == ["id,views", f"{book.pk},5"]


class TestSimpleHistory:
    def test_records_the_values_of_each_save_and_deletion(self) -> None:
        poll = Poll.objects.create(question="a", votes=3)
        poll.votes.increment()
        Poll.objects.get().save()
        poll.votes = 9
        poll.save()
        Poll.objects.all().delete()
        records = list(Poll.history.order_by("history_id"))
        assert [record.votes.loaded for record in records] == [3, 4, 9, 9]
        assert [(each.field, each.old, each.new) for each in records[1].diff_against(records[0]).changes] == [
            ("votes", 3, 4)
        ]
        assert not check_fields()

    def test_reverting_restores_the_values(self) -> None:
        poll = Poll.objects.create(question="a", votes=3)
        poll.votes.increment()
        poll.is_open.set(True)
        poll.history.earliest().instance.save()
        assert (poll.votes.get(), poll.is_open.get()) == (3, False)

    def test_most_recent_names_the_way_out(self) -> None:
        poll = Poll.objects.create(question="a", votes=3)
        poll.votes.increment()
        with pytest.raises(FieldError, match=re.escape("call history.latest().instance")):
            poll.history.most_recent()
        assert poll.history.latest().instance.votes.loaded == 3

    def test_bulk_create_records_the_values(self) -> None:
        bulk_create_with_history([Poll(question="a", votes=3)], Poll)
        assert (Poll.objects.get().votes.get(), Poll.history.get().votes.get()) == (3, 3)

    def test_bulk_create_that_ignores_conflicts_names_the_ways_out(self, monkeypatch) -> None:
        with pytest.raises(FieldError, match=r"editable=False.*bulk_history_create"), transaction.atomic():
            bulk_create_with_history([Poll(question="a")], Poll, ignore_conflicts=True)
        for name in ("votes", "score", "is_open"):
            monkeypatch.setattr(Poll._meta.get_field(name), "editable", False)
        bulk_create_with_history([Poll(question="a")], Poll, ignore_conflicts=True)
        assert Poll.history.get().question == "a"

    def test_recorded_value_does_not_expire(self) -> None:
        poll = Poll.objects.create()
        poll.is_open.set(True, ttl=60)
        Poll.objects.get().save()
        (reply,) = backends.get_backend().execute([Read(poll.history.latest().is_open.name)])
        assert (reply.data is None, reply.left) == (False, None)

    def test_records_a_mirrored_column_and_shares_no_name(self) -> None:
        poll = Poll.objects.create(score=43)
        poll.score.increment()
        Poll.objects.update(score_mirror=44)  # as the flusher does
        Poll.objects.get().save()
        records = Poll.history.order_by("history_id")
        assert [(each.score.loaded, each.score_mirror) for each in records] == [(43, 43), (44, 44)]
        assert list(records.filter(score_mirror=43)) == [records[0]]


def test_field_tracker_tracks_the_columns() -> None:
    post = Post.objects.create(title="a", likes=1)
    post.title = "b"
    post.likes.increment()
    assert post.tracker.changed() == {"title": "a"}
    post.save()
    assert (post.tracker.changed(), Post.objects.get().likes.get()) == ({}, 2)


class TestRestFramework:
    def test_shows_values_in_one_round_trip(self, client: Client) -> None:
        Book.objects.bulk_create([Book(title=str(number), views=number, reactions={"wow": 1}) for number in range(20)])
        with sent(backends.get_backend()) as batches:
            found = client.get("/rest/books/").json()
        assert len(batches) == 1
        assert found[7] == {**found[0], "id": found[0]["id"] + 7, "title": "7", "views": 7}
        assert found[7]["reactions"] == {"wow": 1}

    def test_put_loses_no_increment(self, book: Book, client: Client) -> None:
        url = f"/rest/books/{book.pk}/"
        read = client.get(url).json()
        book.views.increment(10)
        sent_back = {**read, "title": "b", "featured": False, "reactions": {"wow": 2}}
        assert client.put(url, sent_back, "application/json").status_code == 200
        book.refresh_from_db()
        assert (book.title, book.views.get(), book.featured.get(), book.reactions.get()) == ("b", 15, False, {"wow": 2})
        assert client.put(url, {**read, "reactions": {"wow": "x"}}, "application/json").status_code == 400


def test_django_filter_filters_by_the_mirrored_column(book: Book, client: Client) -> None:
    Book.objects.update(score_mirror=9)
    assert [len(client.get(f"/rest/books/?score_mirror__gte={least}").json()) for least in (9, 10)] == [1, 0]


def test_django_filter_takes_all_fields_only_if_ref_fields_are_excluded():
    def filters(**options):
        meta = type("Meta", (), {"model": Post, "fields": "__all__", **options})
        return list(type("PostFilter", (django_filters.FilterSet,), {"Meta": meta}).base_filters)

    with pytest.raises(AssertionError, match="likes"):
        filters()
    assert filters(exclude=["likes"]) == ["title"]


def test_ninja_shows_values(book: Book, client: Client) -> None:
    assert client.get("/ninja/books").json() == [{"title": "a", "views": 5, "featured": True, "reactions": {"wow": 1}}]


class BookFactory(factory.django.DjangoModelFactory):
    class Meta:
        model = Book

    title = factory.Sequence(lambda number: f"book {number}")
    views = 7


def test_factory_sets_values() -> None:
    BookFactory()
    BookFactory(views=8)
    assert [book.views.get() for book in Book.objects.order_by("pk")] == [7, 8]


def test_reversion_brings_back_the_columns_and_leaves_the_refs() -> None:
    with reversion.create_revision():
        page = Page.objects.create(text="a", visits=1)
    with reversion.create_revision():
        page.text = "b"
        page.save()
    page.visits.increment()
    reversion.models.Version.objects.get_for_object(page).last().revision.revert()
    assert (Page.objects.get().text, page.visits.get()) == ("a", 2)


@pytest.fixture
def leaflet():
    """A row that has changed since its only version."""
    with reversion.create_revision():
        leaflet = Leaflet.objects.create(text="a", visits=1)
    Leaflet.objects.update(text="b")
    leaflet.visits.increment()
    return leaflet


def test_reversion_leaves_a_ref_whose_value_is_in_the_version_but_loaddata_sets_it(leaflet, tmp_path):
    stored = reversion.models.Version.objects.get()
    stored.revision.revert()
    assert (Leaflet.objects.get().text, leaflet.visits.get()) == ("a", 2)

    (tmp_path / "leaflet.json").write_text(stored.serialized_data)
    call_command("loaddata", tmp_path / "leaflet.json", verbosity=0)
    assert leaflet.visits.get() == 1


def test_reversion_leaves_a_ref_that_was_a_column_when_the_version_was_stored():
    with reversion.create_revision():
        page = Page.objects.create(text="a", visits=5)
    stored = reversion.models.Version.objects.get()
    stored.serialized_data = stored.serialized_data.replace('"text": "a"', '"text": "old", "visits": 1')
    stored.revert()
    assert (Page.objects.get().text, page.visits.get()) == ("old", 5)


def test_reversion_recovers_a_deleted_row_with_the_values_of_its_version(leaflet):
    leaflet.delete()
    reversion.models.Version.objects.get().revert()
    assert Leaflet.objects.get().visits.get() == 1


def test_polymorphic_rows_have_the_refs_of_both_tables() -> None:
    ArtProject.objects.create(topic="a", artist="b", stars=3, is_shown=True)
    (project,) = Project.objects.all()
    assert isinstance(project, ArtProject)
    assert (project.stars.get(), project.is_shown.get()) == (3, True)
    names = project.stars.name, project.is_shown.name
    project.delete()
    assert [backends.get_backend().execute([Read(name)])[0].data for name in names] == [None, None]


def test_admin_of_mptt_saves_a_flag(admin_client: Client) -> None:
    admin_client.post("/admin/library/genre/add/", {"name": "a", "is_hidden": "on"})
    genre = Genre.objects.get()
    assert genre.is_hidden.get()
    form = {"name": "b", "initial-is_hidden": "True"}
    assert admin_client.post(f"/admin/library/genre/{genre.pk}/change/", form).status_code == 302
    assert (Genre.objects.get().name, genre.is_hidden.get()) == ("b", False)


def test_debug_toolbar_shows_a_page_with_refs(book: Book, client: Client) -> None:
    page = client.get("/page/").content.decode()
    assert "<p>a: 5</p>" in page
    assert "djDebug" in page


def test_docs_name_the_versions_that_are_tested() -> None:
    page = (ROOT / "docs/guide/packages.md").read_text()
    rows = re.findall(r"^\| ([\w -]+?) \| ([\d.]+) \|", page, re.MULTILINE)
    names = {"Django REST framework": "djangorestframework"}
    assert len(rows) >= 14
    assert {name: version(names.get(name, name)) for name, _ in rows} == dict(rows)
