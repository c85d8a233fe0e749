"""The page of `workers`: it loads an article, counts the view, and shows the count and two flags."""

from __future__ import annotations

import os
from typing import Any, Final

from django.conf import settings
from django.db import models
from django.http import HttpRequest, HttpResponse
from django.template import engines
from django.urls import path

KIND: Final = settings.SITE_KIND
FLAGS: Final = ("sale", "banner")
PAGE: Final = engines["django"].from_string("{{ article.title }} {{ article.views }} {{ flags|join:' ' }}")

if KIND == "column":
    from waffle import switch_is_active

    views_field: Any = models.BigIntegerField(default=0)
    manager: Any = models.Manager()
else:
    from dref_django import Flag
    from dref_django.fields import DRefCounterField, DRefManager

    views_field = DRefCounterField(using="counts" if KIND == "second" else "default")
    manager = DRefManager()
    flags = [Flag(name) for name in FLAGS]


class Article(models.Model):
    title = models.CharField(max_length=200)
    views = views_field
    objects = manager

    class Meta:
        app_label = "bench"

    def __str__(self) -> str:
        return self.title


def with_column(request: HttpRequest) -> HttpResponse:
    article = Article.objects.get(pk=1)
    Article.objects.filter(pk=1).update(views=models.F("views") + 1)
    article.views += 1
    return respond(article, [switch_is_active(name) for name in FLAGS])


def with_refs(request: HttpRequest) -> HttpResponse:
    articles = Article.objects
    if KIND == "second":
        articles = articles.with_refs("views")
    article = articles.get(pk=1)
    article.views.increment()
    return respond(article, [flag.peek() for flag in flags])


def respond(article: Article, flags: list[bool]) -> HttpResponse:
    return HttpResponse(PAGE.render({"article": article, "flags": flags}), headers={"Worker": str(os.getpid())})


urlpatterns = [path("", with_column if KIND == "column" else with_refs)]
