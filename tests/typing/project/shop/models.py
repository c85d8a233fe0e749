"""Models with ref fields, beside what a project has already: a manager and a queryset of its own."""

from typing import ClassVar, Literal, assert_type

from django.db import models
from django.db.models import F
from django.utils.translation import gettext_lazy as _

from dref_django import Counter, FencedModel, Flag
from dref_django.fields import (
    DRefCounterField,
    DRefField,
    DRefFlagField,
    DRefManager,
    DRefQuerySet,
    UnsavedRow,
    aprefetch_refs,
    prefetch_refs,
    start_mirrors,
    stop_mirrors,
)


class Article(models.Model):
    title = models.CharField(max_length=200)
    views = DRefCounterField(_("views"))
    score = DRefCounterField("Score", mirror=True)
    featured = DRefFlagField(_("featured"), default=False)
    reactions = DRefField(_("reactions"), default=dict, type=dict[str, int])
    labels: DRefField[list[str]] = DRefField(verbose_name=_("labels"), default=list)
    note = DRefField(default=None, type=str | None)
    state = DRefField(default="draft", type=Literal["draft", "live"])

    objects: ClassVar[DRefManager[Article]] = DRefManager()


def unions_and_literals(article: Article) -> None:
    assert_type(article.note.get(), str | None)
    assert_type(article.state.get(), Literal["draft", "live"])


class Order(FencedModel):
    state = models.CharField(max_length=20)


class Comment(models.Model):
    """A model without refs, in a file that was clean before the others came."""

    text = models.TextField()
    article = models.ForeignKey(Article, on_delete=models.CASCADE)


def popular() -> list[str]:
    found = Article.objects.with_refs("views").filter(score__gt=100)
    found = found.annotate(double=F("score") * 2).order_by("-score")
    comments = Comment.objects.filter(article__title="a")
    comments = comments.annotate(title=F("article__title"))
    return [article.title for article in found] + [comment.text for comment in comments]


def rows() -> None:
    article = Article.objects.get(pk=7)
    counter: Counter = article.views
    flag: Flag = article.featured
    counter.increment()
    flag.set(True)
    assert_type(article.views.get(), int)
    assert_type(article.reactions.get(), dict[str, int])
    assert_type(article.labels.peek(), list[str])
    assert_type(article.featured.peek(), bool)
    Article.views.at(pk=7).increment()
    article.views = 5
    for change in article.views.changes():
        print(change.value)
    try:
        Article().views.increment()
    except UnsavedRow:
        prefetch_refs([article], "views")
    start_mirrors()
    stop_mirrors()


async def arows(articles: DRefQuerySet[Article]) -> None:
    await aprefetch_refs([article async for article in articles])
