"""A page that shows the first lot with the tags in its query string, and policies for it."""

from urllib.parse import urlencode

from django.http import HttpResponse
from django.template import engines
from django.urls import include, path

from dref_django.live.policy import AsRendered, AsyncPolicy, Policy
from dref_django.testing import live_page
from tests.live.sources.routes.models import Lot

denied = set()
asked = []


def rendered(source, request=None, **context):
    return engines["django"].from_string("{% load dref %}" + source).render(context, request)


def page(request):
    return HttpResponse(rendered(request.GET["tag"], request, lot=Lot.objects.earliest("pk")))


urlpatterns = [path("", page), path("dref/", include("dref_django.urls"))]


def opened(client, source):
    return live_page(client, "/?" + urlencode({"tag": source}))


class ByName(Policy):
    def allows(self, user, ref_name, action):
        asked.append(ref_name)
        return ref_name not in denied


class AsyncByName(AsyncPolicy):
    async def allows(self, user, ref_name, action):
        return ref_name not in denied


class ByToken(AsRendered):
    def allows(self, user, ref_name, action):
        return ref_name not in denied and super().allows(user, ref_name, action)
