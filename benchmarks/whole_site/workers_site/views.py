"""The page of `workers`: it loads an article, counts the view, and shows the count and two flags."""

from __future__ import annotations

import os
from functools import cache
from typing import Final

from django.db import models
from django.http import HttpRequest, HttpResponse
from django.template import engines
from django.urls import path

from benchmarks.whole_site import articles

from .models import KIND, Article

FLAGS: Final = ("sale", "banner")
FIELD_PAGE: Final = engines["django"].from_string("{{ article.title }} {{ article.views }} {{ flags|join:' ' }}")
RESULT_PAGE: Final = engines["django"].from_string("{{ article.title }} {{ views }} {{ flags|join:' ' }}")

if KIND.store == "column":
    from waffle import switch_is_active
else:
    from dref_django import Flag
    from dref_django.streams.shown import MAX_CHANGES

    flags = [Flag(name) for name in FLAGS]


def show_column(request: HttpRequest, pk: int) -> HttpResponse:
    article = Article.objects.get(pk=pk)
    Article.objects.filter(pk=pk).update(views=models.F("views") + 1)
    article.views += 1
    return respond(FIELD_PAGE.render({"article": article, "flags": [switch_is_active(name) for name in FLAGS]}))


def show_field(request: HttpRequest, pk: int) -> HttpResponse:
    article = Article.objects.get(pk=pk)
    article.views.increment()
    return respond(FIELD_PAGE.render({"article": article, "flags": [flag.peek() for flag in flags]}))


def show_result(request: HttpRequest, pk: int) -> HttpResponse:
    article = Article.objects.get(pk=pk)
    views = article.views.increment()
    return respond(RESULT_PAGE.render({"article": article, "views": views, "flags": [flag.peek() for flag in flags]}))


def show_loaded(request: HttpRequest, pk: int) -> HttpResponse:
    article = Article.objects.with_refs("views").get(pk=pk)
    article.views.increment()
    return respond(FIELD_PAGE.render({"article": article, "flags": [flag.peek() for flag in flags]}))


def show_all(request: HttpRequest) -> HttpResponse:
    """Makes this worker show each article's counter, unless it has done so before."""
    return respond(all_counts())


@cache
def all_counts() -> str:
    return " ".join(str(Article.views.at(pk)) for pk in articles.KEYS)


def count_all(request: HttpRequest) -> HttpResponse:
    """Counts so many visits to each article that the workers stop watching it, as visits to other workers do."""
    for pk in articles.KEYS:
        for _ in range(MAX_CHANGES):
            Article.views.at(pk).increment()
    return respond("")


def sum_mirror(request: HttpRequest) -> HttpResponse:
    return respond(str(sum(Article.objects.values_list("views_mirror", flat=True))))


def respond(text: str) -> HttpResponse:
    return HttpResponse(text, headers={"Worker": str(os.getpid())})


VIEWS: Final = {"column": show_column, "field": show_field, "result": show_result, "loaded": show_loaded}
urlpatterns = [
    path("<int:pk>", VIEWS[KIND.view]),
    path("show-all", show_all),
    path("count-all", count_all),
    path("sum-mirror", sum_mirror),
]
