"""The admin's change list shows ref fields like columns, with or without the mixin."""

import re

import pytest
from django.contrib import admin
from django.urls import path

from dref_django.backends import get_backend
from dref_django.fields.admin import DRefAdminMixin
from tests.fields.counted import sent
from tests.fields.shop.models import Article, Magazine, Ticket
from tests.support.kinds import installed, make

pytestmark = [pytest.mark.django_db, pytest.mark.urls(__name__), pytest.mark.usefixtures("memory")]
site = admin.AdminSite()
site.register([Article, Ticket])
urlpatterns = [path("admin/", site.urls)]


class WithMixin(DRefAdminMixin, admin.ModelAdmin):
    pass


@pytest.fixture
def show(rf, admin_user):
    def page(admin_class, model, query=None, **options):
        request = rf.get("/", query)
        request.user = admin_user
        return type("Admin", (admin_class,), options)(model, site).changelist_view(request).render().text

    return page


def cells(page, name):
    return re.findall(rf'<td class="field-{name}">(.*?)</td>', page)


@pytest.mark.parametrize("admin_class", [WithMixin, admin.ModelAdmin])
def test_choices_have_labels_and_flags_have_icons(show, admin_class):
    Ticket.objects.create(state="done")
    Article.objects.create(featured=True)
    assert cells(show(admin_class, Ticket, list_display=["id", "state"]), "state") == ["Closed"]
    assert "icon-yes.svg" in cells(show(admin_class, Article, list_display=["id", "featured"]), "featured")[0]


def test_field_without_a_value_or_default_is_empty(show):
    Magazine.objects.create()
    columns = ["id", "note", lambda row: Magazine.objects.get().note]
    page = show(admin.ModelAdmin, Magazine, list_display=columns)
    assert cells(page, "note") == cells(page, r"lambda\d") == ["-"]


def test_method_may_return_the_attribute(show):
    @admin.display(boolean=True)
    def promoted(article):
        return article.featured

    Article.objects.create(featured=True)
    assert "icon-yes.svg" in cells(show(admin.ModelAdmin, Article, list_display=["id", promoted]), "promoted")[0]


def test_override_hides_a_column_by_its_name(show):
    class Hiding(WithMixin):
        def get_list_display(self, request):
            return [name for name in super().get_list_display(request) if name != "views"]

    Article.objects.create()
    assert "field-views" not in show(Hiding, Article, list_display=["id", "views"])


def test_only_a_mirrored_field_sorts_the_list(show):
    Article.objects.bulk_create([Article(views=views, score=score) for views, score in [(2, 1), (1, 2)]])
    page = show(WithMixin, Article, {"o": "2.3"}, list_display=["id", "views", "score"])
    assert cells(page, "score") == ["1", "2"]
    assert re.findall(r'class="sortable column-(\w+)', page) == ["id", "score"]


@pytest.mark.parametrize(
    ("admin_class", "editable", "trips"),
    [(WithMixin, [], 1), (WithMixin, ["views"], 1), (admin.ModelAdmin, [], 3), (admin.ModelAdmin, ["views"], 3)],
)
def test_round_trips_do_not_grow_with_the_rows(request, show, admin_class, editable, trips):
    with installed(make("redis", request)):
        Article.objects.bulk_create(Article(views=number) for number in range(20))
        with sent(get_backend()) as batches:
            show(admin_class, Article, list_display=["id", "views", "featured", "label"], list_editable=editable)
    assert len(batches) == trips


def test_watched_values_of_lone_rows_take_no_round_trip(request, show):
    def again(article):
        return Article.objects.get(pk=article.pk).views

    with installed(make("redis", request)):
        Article.objects.bulk_create(Article(views=number) for number in range(3))
        show(admin.ModelAdmin, Article, list_display=["id", again])
        with sent(get_backend()) as batches:
            page = show(admin.ModelAdmin, Article, list_display=["id", again])
    assert (cells(page, "again"), batches) == (["2", "1", "0"], [])
