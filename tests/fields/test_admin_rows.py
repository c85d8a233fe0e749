"""In an editable list or an inline, an input stays with its row while others reorder and delete the rows."""

import re

import pytest
from django.contrib import admin
from django.db.models.functions import Upper
from django.urls import path

from tests.admin.forms import Form
from tests.fields.shop.models import Article, Author

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.urls(__name__), pytest.mark.usefixtures("memory")]
DELETED = "1 row was deleted while you were editing."


class ArticleAdmin(admin.ModelAdmin):
    list_display = ("name", "title", "views")
    list_editable = ("title", "views")
    search_fields = ordering = ("title",)
    list_per_page = 3

    def get_queryset(self, request):
        return super().get_queryset(request).annotate(upper=Upper("title"))

    def name(self, article):
        return article.upper


class ArticleInline(admin.TabularInline):
    model = Article
    fields = ("title", "views")
    ordering = ("title",)
    extra = 1
    can_delete = False


class SecondInline(ArticleInline):
    """Django gives it the prefix "article_set-2", which looks like a row of the first inline."""

    def get_queryset(self, request):
        return super().get_queryset(request).filter(title="d")


site = admin.AdminSite("rows")
admin.sites.all_sites.discard(site)  # or the system checks of other tests would miss the mixin
site.register(Article, ArticleAdmin)
site.register(Author, inlines=[ArticleInline])
urlpatterns = [path("admin/", site.urls)]


class Page:
    """A list or an inline of the articles b, c and d, in which the user has entered 100 views for c."""

    def __init__(self, client, kind, query=""):
        author = Author.objects.create(name="ann")
        self.b, self.c, self.d = (Article.objects.create(title=title, author=author) for title in "bcd")
        self.client = client
        self.url = f"/admin/shop/article/{query}" if kind == "list" else f"/admin/shop/author/{author.pk}/change/"
        self.prefix = "form" if kind == "list" else "article_set"
        self.response = client.get(self.url)
        self.entries = {f"{self.prefix}-1-views": "100"}

    def save(self):
        data = {name: value for name, value in Form(self.response).data.items() if not name.startswith(("_", "action"))}
        self.response = self.client.post(self.url, data | self.entries | {"_save": ""}, follow=True)
        self.entries = {}

    def rows(self):
        """Returns the heading, the input of views and whether there is a conflict, for each stored row."""
        found = []
        for row in self.response.text.split("<tr")[1:]:
            heading = re.search(r'(?:class="field-name"><a [^>]*|class="original">\s*<p)>\s*(\w+)', row)
            if heading:
                views = re.search(r'-views" value="(\d+)"', row)[1]
                found.append((heading[1].lower(), views, "Somebody else" in row))
        return found


def stored():
    return {article.title: article.views.get() for article in Article.objects.all()}


@pytest.fixture(params=["list", "inline"])
def page(request, admin_client):
    return Page(admin_client, request.param)


def test_conflict_is_beside_its_row_after_the_order_has_changed(page):
    page.c.views.increment()
    Article.objects.create(title="a", author=page.c.author)  # in the list, it pushes d off the page
    page.save()
    assert page.rows() == [("b", "0", False), ("c", "100", True), ("d", "0", False)]
    page.save()
    assert stored() == {"a": 0, "b": 0, "c": 100, "d": 0}


def test_rows_that_have_left_the_filter_are_shown(admin_client):
    page = Page(admin_client, "list", "?author__isnull=False")
    page.c.views.increment()
    Article.objects.update(author=None)
    page.save()
    assert page.rows() == [("b", "0", False), ("c", "100", True), ("d", "0", False)]
    assert 'name="_save"' in page.response.text


def test_deleted_row_is_reported_and_the_others_are_saved(page):
    page.b.delete()
    page.d.views.increment()
    if page.prefix != "form":
        page.entries |= {"article_set-3-title": "new", "article_set-3-views": "7"}
    page.save()
    assert DELETED in page.response.text
    assert stored() == {"c": 100, "d": 1} | ({} if page.prefix == "form" else {"new": 7})


def test_conflict_is_beside_its_row_after_a_deletion(page):
    page.b.delete()
    page.c.views.increment()
    page.save()
    assert DELETED in page.response.text
    assert page.rows() == [("c", "100", True), ("d", "0", False)]
    page.save()
    assert DELETED not in page.response.text
    assert stored() == {"c": 100, "d": 0}


def test_entry_for_a_deleted_row_goes_to_no_other(page):
    page.c.delete()
    page.save()
    assert DELETED in page.response.text
    assert stored() == {"b": 0, "d": 0}


def test_deletion_leaves_a_second_inline_of_the_model_alone(admin_client, monkeypatch):
    monkeypatch.setattr(site.get_model_admin(Author), "inlines", [ArticleInline, SecondInline])
    page = Page(admin_client, "inline")
    page.b.delete()
    page.entries |= {"article_set-2-1-title": "new", "article_set-2-1-views": "7"}
    page.save()
    assert DELETED in page.response.text
    assert stored() == {"c": 100, "d": 0, "new": 7}
