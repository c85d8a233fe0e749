"""Renders a component of django-components that has live tags for two visitors, and prints their pages."""

import itertools
import json

import django
from django.conf import settings
from django.http import HttpResponse
from django.template import engines
from django.test import Client
from django.urls import include, path

settings.configure(
    SECRET_KEY="only-for-tests",
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF=__name__,
    BASE_DIR="/nowhere",
    STATIC_URL="/static/",
    DREF_BACKEND="memory",
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django_components", "dref_django"],
    TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates"}],
    COMPONENTS={"autodiscover": False},
)
django.setup()

from django_components import Component, register  # noqa: E402

renders = itertools.count()


@register("sidebar")
class Sidebar(Component):
    template = """
        {% load cache dref component_tags %}
        {% dref "outside" %}
        {% cache 300 sidebar %}rendering {{ count }} {% dref "inside" %}{% endcache %}
    """

    def get_template_data(self, args, kwargs, slots, context):
        return {"count": lambda: next(renders)}


def page(request):
    template = engines["django"].from_string("{% load component_tags %}{% component 'sidebar' / %}")
    return HttpResponse(template.render({}, request))


urlpatterns = [path("", page), path("invitation/s3cret/", page), path("dref/", include("dref_django.urls"))]
print(json.dumps([Client().get(address).text for address in ("/invitation/s3cret/", "/")]))
