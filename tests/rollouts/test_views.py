"""`flag_required` and `FlagRequiredMixin`."""

import pytest
from django import forms
from django.contrib.auth.models import User
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpResponse
from django.test import Client, RequestFactory
from django.urls import path
from django.utils.decorators import method_decorator
from django.views import View
from django.views.generic import FormView
from rest_framework.decorators import action, api_view
from rest_framework.views import APIView
from rest_framework.viewsets import ViewSet

from dref_django import FlagRequiredMixin, flag_required
from tests.rollouts.flag_views import Tokens
from tests.rollouts.middleware import MIDDLEWARE

pytestmark = pytest.mark.django_db


def page(request, number):
    return HttpResponse(number)


async def async_page(request, number):
    return HttpResponse(number)


class Page(FlagRequiredMixin, View):
    def get(self, request, number):
        return HttpResponse(number)


class AsyncPage(FlagRequiredMixin, View):
    async def get(self, request, number):
        return HttpResponse(number)


class FormPage(FlagRequiredMixin, FormView):
    form_class = forms.Form

    def render_to_response(self, context):
        return HttpResponse(self.kwargs["number"])


class RestPage(FlagRequiredMixin, APIView):
    authentication_classes = [Tokens]

    def get(self, request, number):
        return HttpResponse(number)


def with_method(**options):
    class Decorated(View):
        @method_decorator(flag_required("checkout", **options))
        async def get(self, request, number):
            return HttpResponse(number)

    return Decorated.as_view()


def with_mixin(kind):
    return lambda **options: kind.as_view(required_flag="checkout", **{f"flag_{k}": v for k, v in options.items()})


KINDS = {
    "function": lambda **options: flag_required("checkout", **options)(page),
    "coroutine": lambda **options: flag_required("checkout", **options)(async_page),
    "method": with_method,
    **{kind.__name__: with_mixin(kind) for kind in (Page, AsyncPage, FormPage, RestPage)},
}
OPTIONS = {"on": {}, "off": {"on": False}, "redirect": {"redirect_to": "old"}}
urlpatterns = [
    path("old/", page, name="old"),
    *(path(f"{kind}/{name}/<number>", KINDS[kind](**OPTIONS[name])) for kind in KINDS for name in OPTIONS),
]


@pytest.mark.parametrize("kind", KINDS)
def test_only_the_right_visitors_get_the_view(kind, checkout, settings):
    settings.ROOT_URLCONF, settings.MIDDLEWARE = __name__, MIDDLEWARE
    checkout.roll_out(staff=True)
    user = User.objects.create(username="ann", is_staff=True)
    ann, public = Client(headers={"Authorization": "Token ann"}), Client()
    if kind != "RestPage":
        ann.force_login(user)
    assert [ann.get(f"/{kind}/{name}/7").status_code for name in OPTIONS] == [200, 404, 200]
    assert [public.get(f"/{kind}/{name}/7").status_code for name in OPTIONS] == [404, 200, 302]
    assert ann.get(f"/{kind}/on/7").text == "7"
    assert public.get(f"/{kind}/redirect/7").url == "/old/"


def test_mistakes_are_refused():
    with pytest.raises(ImproperlyConfigured, match="below @api_view"):
        flag_required("checkout")(api_view()(page))
    with pytest.raises(ImproperlyConfigured, match="a flag or its name"):
        flag_required(page)
    with pytest.raises(ImproperlyConfigured, match=r"Page\.required_flag"):
        Page.as_view()(RequestFactory().get("/"), number=7)


@pytest.mark.parametrize("view", [View, FormView, APIView])
def test_mixin_after_the_view_class_is_refused_since_it_would_guard_nothing(view):
    with pytest.raises(ImproperlyConfigured, match="before"):
        type("Pay", (view, FlagRequiredMixin), {"required_flag": "checkout"})


def test_decorated_action_of_rest_framework_is_told_of_method_decorator(checkout):
    class Tickets(ViewSet):
        authentication_classes = permission_classes = ()

        @action(detail=False)
        @flag_required(checkout)
        def wrong(self, request):
            return HttpResponse()

        @action(detail=False)
        @method_decorator(flag_required(checkout))
        def right(self, request):
            return HttpResponse()

    checkout.set(True)
    with pytest.raises(ImproperlyConfigured, match="method_decorator"):
        Tickets.as_view({"get": "wrong"})(RequestFactory().get("/"))
    assert Tickets.as_view({"get": "right"})(RequestFactory().get("/")).status_code == 200
