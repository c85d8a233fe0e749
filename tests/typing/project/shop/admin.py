"""The admin of a project with ref fields."""

from typing import assert_type

from django.contrib import admin
from django.http import HttpRequest

from dref_django.admin import register
from dref_django.fields.admin import DRefAdminMixin

from .models import Article

site = admin.AdminSite("staff")
register(site)


@admin.register(Article, site=site)
class ArticleAdmin(DRefAdminMixin, admin.ModelAdmin[Article]):
    list_display = ("title", "views", "featured")

    def titles(self, request: HttpRequest) -> str:
        article = self.get_object(request, "7")
        assert_type(article, Article | None)
        return article.title if article else ""

    def has_delete_permission(self, request: HttpRequest, obj: Article | None = None) -> bool:
        return super().has_delete_permission(request, obj)
