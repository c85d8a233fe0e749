from importlib import import_module

from django.core.cache import cache
from django.http import HttpResponse
from django.template import engines
from django.urls import path

import dref_django

from .models import Product


def locked(request):
    with dref_django.lock("report"):
        return "locked"


ANSWERS = {
    "plain": lambda request: "plain",
    "cache": lambda request: cache.get_or_set("key", 1),
    "session": lambda request: request.session.get("cart"),
    "own-redis": lambda request: import_module("redis").exceptions.RedisError,
    "counter": lambda request: dref_django.Counter("visits").increment(),
    "lock": locked,
    "flag": lambda request: dref_django.Flag("sale").on(request),
    "limit": lambda request: dref_django.Limit("calls", "100/s").take(dref_django.client_address(request)),
    "log": lambda request: dref_django.Log("orders").append("paid"),
    "template": lambda request: engines["django"].from_string("{% load dref %}page").render(),
    "msgspec": lambda request: import_module("msgspec").json.encode([1]),
    "like": lambda request: Product.objects.create().likes.increment(),
    "unliked": lambda request: Product.objects.filter(likes=0).count(),
}

urlpatterns = [path("<name>", lambda request, name: HttpResponse(str(ANSWERS[name](request))))]
