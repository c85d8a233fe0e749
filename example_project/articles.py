"""The articles: rows with live counters and a flag, and a ranking by a score that the database mirrors."""

from typing import Final

from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404
from django.views.decorators.http import require_GET, require_POST

from . import refs
from .models import Article
from .pages import back_to, page

POINTS: Final = 10
VIEWS: Final = (4812, 3107, 2240, 1985, 1203, 866, 412, 97)
"""Of the first articles, in a made-up past."""


@require_GET
def articles(request: HttpRequest) -> HttpResponse:
    """One query for each list, and one round trip per ref field."""
    _make_up_readers()
    shown = max(refs.articles_shown.get(), 1)
    rows = Article.objects.all()  # type: ignore[misc]
    ranking = rows.order_by("-score", "pk")[:shown]
    return page(request, "articles", articles=rows.order_by("pk")[:shown], ranking=ranking)


@require_POST
def read(request: HttpRequest, pk: int) -> HttpResponse:
    get_object_or_404(Article, pk=pk).views.increment()
    return back_to("articles", request)


@require_POST
def like(request: HttpRequest, pk: int) -> HttpResponse:
    get_object_or_404(Article, pk=pk).score.increment(POINTS)
    return back_to("articles", request)


@require_POST
def feature(request: HttpRequest, pk: int) -> HttpResponse:
    get_object_or_404(Article, pk=pk).featured.toggle()
    return back_to("articles", request)


def _make_up_readers() -> None:
    if refs.has_readers.peek():
        return
    for pk, views in enumerate(VIEWS, 1):
        Article.views.at(pk).set_if_absent(views)
        Article.score.at(pk).set_if_absent(POINTS - pk)
    Article.featured.at(2).set_if_absent(True)
    refs.has_readers.set(True)
