"""Views that ask for one flag in different ways."""

from django.contrib.auth.models import AnonymousUser, User
from django.http import HttpResponse
from django.template import engines
from django.urls import include, path
from rest_framework.authentication import TokenAuthentication
from rest_framework.decorators import api_view, authentication_classes

from dref_django import Flag, flag_required

flag = Flag("table")


def user_of(token):
    try:
        return User.objects.get(username=token.removeprefix("Token "))
    except Exception:  # as token packages do
        return AnonymousUser()


class Tokens(TokenAuthentication):
    def authenticate_credentials(self, key):
        return user_of(key), key


def tag(request):
    text = '{% load dref %}{% if_flag "table" %}True{% else %}False{% endif_flag %}'
    return engines["django"].from_string(text).render({}, request)


def view(answer):
    return lambda request: HttpResponse(answer(request))


def async_view(answer):
    async def served(request):
        result = answer(request)
        return HttpResponse(result if isinstance(result, str | bool) else await result)

    return served


async def tag_after_auser(request):
    await request.auser()
    return tag(request)


def rest_view(served):
    return api_view(["GET"])(authentication_classes([Tokens])(served))


VIEWS = {
    "sync": view(flag.on),
    "sync-user": view(lambda request: flag.on(request.user)),
    "sync-tag": view(tag),
    "sync-decorator": flag_required(flag)(view(lambda _: True)),
    "async": async_view(flag.aon),
    "async-user": async_view(lambda request: flag.aon(request.user)),
    "async-blocking": async_view(flag.on),
    "async-tag": async_view(tag),
    "async-tag-after-auser": async_view(tag_after_auser),
    "async-decorator": flag_required(flag)(async_view(lambda _: True)),
}
REST_VIEWS = {
    "rest": rest_view(view(flag.on)),
    "rest-tag": rest_view(view(tag)),
    "rest-inner-request": rest_view(view(lambda request: flag.on(request._request))),
    "rest-decorator": rest_view(flag_required(flag)(view(lambda _: True))),
}
urlpatterns = [
    *(path(name, served) for name, served in (VIEWS | REST_VIEWS).items()),
    path("", include("dref_django.live.ofrep")),
]
