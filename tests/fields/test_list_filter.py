"""The admin filters by a mirrored flag as it does by a `BooleanField`, also without the mixin."""

import pytest
from django.contrib import admin
from django.urls import path

from dref_django.testing import isolate
from tests.fields.shop.models import Article

pytestmark = [pytest.mark.django_db, pytest.mark.urls(__name__)]
site = admin.AdminSite()
site.register(Article, list_filter=["hot"])
urlpatterns = [path("admin/", site.urls)]


@pytest.fixture
def change_list(admin_client):
    with isolate():
        Article.objects.bulk_create([Article(title="Mug", hot=True), Article(title="Cup"), Article(title="Pot")])
        yield lambda query: admin_client.get(f"/admin/shop/article/{query}").context["cl"]


def titles(changes):
    return sorted(row.title for row in changes.result_list)


def test_filter_offers_yes_and_no(change_list):
    changes = change_list("?_facets=True")
    choices = changes.filter_specs[0].choices(changes)
    found = {str(choice["display"]): titles(change_list(choice["query_string"])) for choice in choices}
    assert found == {"All": ["Cup", "Mug", "Pot"], "Yes (1)": ["Mug"], "No (2)": ["Cup", "Pot"]}


def test_link_without_a_lookup_still_filters(change_list):
    assert titles(change_list("?hot=True")) == ["Mug"]
