"""The site of `whole_requests`: the same view with a column and django-waffle, and with refs; each also async."""

from typing import Any, Final

from asgiref.sync import sync_to_async
from django.db import models
from django.http import HttpRequest, HttpResponse
from django.urls import path
from waffle import switch_is_active

from dref_django import Flag
from dref_django.fields import DRefCounterField

FLAGS: Final = ("sale", "banner")


class Article(models.Model):
    title = models.CharField(max_length=200)
    clicks = models.BigIntegerField(default=0)
    views_on_redis = DRefCounterField(using="redis")
    views_on_postgres = DRefCounterField(using="postgres")
    views_on_raft = DRefCounterField(using="raft")

    class Meta:
        app_label = "bench"

    def __str__(self) -> str:
        return self.title


articles: Any = Article._default_manager
flags = {using: [Flag(name, using=using) for name in FLAGS] for using in ("raft", "redis", "postgres")}


def switches() -> list[bool]:
    return [switch_is_active(name) for name in FLAGS]


def plain(request: HttpRequest, pk: int) -> HttpResponse:
    article = articles.get(pk=pk)
    articles.filter(pk=pk).update(clicks=models.F("clicks") + 1)
    return HttpResponse(f"{article} {switches()}")


async def aplain(request: HttpRequest, pk: int) -> HttpResponse:
    article = await articles.aget(pk=pk)
    await articles.filter(pk=pk).aupdate(clicks=models.F("clicks") + 1)
    return HttpResponse(f"{article} {await sync_to_async(switches)()}")


def with_refs(request: HttpRequest, pk: int, using: str) -> HttpResponse:
    article = articles.get(pk=pk)
    getattr(article, f"views_on_{using}").increment()
    return HttpResponse(f"{article} {[flag.peek() for flag in flags[using]]}")


async def awith_refs(request: HttpRequest, pk: int, using: str) -> HttpResponse:
    article = await articles.aget(pk=pk)
    await getattr(article, f"views_on_{using}").aincrement()
    return HttpResponse(f"{article} {[await flag.apeek() for flag in flags[using]]}")


urlpatterns = [
    path("gunicorn/plain/<int:pk>", plain),
    path("gunicorn/<using>/<int:pk>", with_refs),
    path("uvicorn/plain/<int:pk>", aplain),
    path("uvicorn/<using>/<int:pk>", awith_refs),
]
