"""The page of `workers`: it loads an article, counts the view, and shows the count and two flags."""

import os
from typing import Final

from django.db import models
from django.http import HttpRequest, HttpResponse
from django.template import engines
from django.urls import path

from .models import KIND, Article

FLAGS: Final = ("sale", "banner")
PAGE: Final = engines["django"].from_string("{{ article.title }} {{ article.views }} {{ flags|join:' ' }}")

if KIND.store == "column":
    from waffle import switch_is_active
else:
    from dref_django import Flag

    flags = [Flag(name) for name in FLAGS]


def show_column(request: HttpRequest, pk: int) -> HttpResponse:
    article = Article.objects.get(pk=pk)
    Article.objects.filter(pk=pk).update(views=models.F("views") + 1)
    article.views += 1
    return respond(PAGE.render({"article": article, "flags": [switch_is_active(name) for name in FLAGS]}))


def show_field(request: HttpRequest, pk: int) -> HttpResponse:
    article = Article.objects.get(pk=pk)
    article.views.increment()
    return respond(PAGE.render({"article": article, "flags": [flag.peek() for flag in flags]}))


def sum_mirror(request: HttpRequest) -> HttpResponse:
    return respond(str(sum(Article.objects.values_list("views_mirror", flat=True))))


def respond(text: str) -> HttpResponse:
    return HttpResponse(text, headers={"Worker": str(os.getpid())})


urlpatterns = [
    path("<int:pk>", show_column if KIND.store == "column" else show_field),
    path("sum-mirror", sum_mirror),
]
