"""The site's pages: an API of Django REST framework, one of django-ninja, the admin, and a template."""

import django_filters
from django.contrib import admin
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.urls import include, path
from django_filters.rest_framework import DjangoFilterBackend
from import_export.admin import ImportExportModelAdmin
from mptt.admin import MPTTModelAdmin
from ninja import ModelSchema, NinjaAPI
from ninja.orm import register_field
from rest_framework import routers, serializers, viewsets

from dref_django.fields.admin import DRefAdminMixin
from tests.ecosystem.library.models import Book, Genre


class BookSerializer(serializers.ModelSerializer):
    class Meta:
        model = Book
        fields = ["id", "title", "views", "featured", "reactions"]


class BookFilter(django_filters.FilterSet):
    class Meta:
        model = Book
        fields = {"title": ["exact"], "score_mirror": ["gte"]}


class BookViewSet(viewsets.ModelViewSet):
    queryset = Book.objects.with_refs().order_by("pk")
    serializer_class = BookSerializer
    filter_backends = [DjangoFilterBackend]
    filterset_class = BookFilter


register_field("DRefField", dict)


class BookOut(ModelSchema):
    class Meta:
        model = Book
        fields = ["title", "views", "featured", "reactions"]


api = NinjaAPI()


@api.get("/books", response=list[BookOut])
def books(request: HttpRequest) -> object:
    return Book.objects.with_refs()


class BookAdmin(DRefAdminMixin, ImportExportModelAdmin):
    list_display = ["title", "views"]


site = admin.AdminSite()
site.register(Book, BookAdmin)
site.register(Genre, MPTTModelAdmin)
router = routers.DefaultRouter()
router.register("books", BookViewSet)


def page(request: HttpRequest) -> HttpResponse:
    return render(request, "library/books.html", {"books": Book.objects.with_refs()})


urlpatterns = [
    path("rest/", include(router.urls)),
    path("ninja/", api.urls),
    path("admin/", site.urls),
    path("cms/", include("wagtail.admin.urls")),
    path("page/", page),
    path("__debug__/", include("debug_toolbar.urls")),
    path("magazine/", include("wagtail.urls")),
]
