"""Saving an untouched form changes no value, whatever its type, and whichever form it is."""

import json
import math
from urllib.parse import urlencode

import pytest
from django.contrib import admin
from django.contrib.auth.models import User
from django.forms import modelform_factory
from django.http import HttpResponse, QueryDict
from django.test import RequestFactory
from django.urls import path
from django.utils import translation
from rest_framework import generics, serializers
from rest_framework.renderers import HTMLFormRenderer
from rest_framework.test import APIRequestFactory

from dref_django.fields.admin import DRefAdminMixin
from dref_django.testing import isolate
from tests.admin.forms import Form
from tests.ecosystem.model_serializers import serializer_of
from tests.ecosystem.twins.kinds import FIELDS, LABELS
from tests.ecosystem.twins.models import CASES, Kinds

pytestmark = [pytest.mark.trial, pytest.mark.django_db, pytest.mark.urls(__name__)]
site = admin.AdminSite()
site.register(Kinds)
urlpatterns = [path("admin/", site.urls)]


def as_sent(html):
    return Form(HttpResponse(f"<form novalidate>{html}</form>")).data


def model_form(pk, name):
    form_class = modelform_factory(Kinds, fields=[name])
    data = as_sent(form_class(instance=Kinds.objects.get(pk=pk)))
    form = form_class(data, instance=Kinds.objects.get(pk=pk))
    if form.is_valid():
        form.save()
    return form.errors.get_json_data()


def disabled_form(pk, name):
    form_class = modelform_factory(Kinds, fields=[name])
    form_class.base_fields[name].disabled = True
    data = as_sent(form_class(instance=Kinds.objects.get(pk=pk)))
    data.pop(name, None)
    form = form_class(data, instance=Kinds.objects.get(pk=pk))
    if form.is_valid():
        form.save()
    return form.errors.get_json_data() or form.changed_data


def admin_form(pk, name):
    class Admin(DRefAdminMixin, admin.ModelAdmin):
        fields = [name]

        def response_change(self, request, obj):
            return None

    def view(request):
        request.user = User.objects.get_or_create(username="ann", is_superuser=True)[0]
        request._dont_enforce_csrf_checks = True
        return Admin(Kinds, site).change_view(request, str(pk))

    [[[field]]] = view(RequestFactory().get("/")).context_data["adminform"]
    shown_again = view(RequestFactory().post("/", as_sent(field.field)))
    return shown_again and shown_again.context_data["errors"]


def rest_view(name):
    class Serializer(serializers.ModelSerializer):
        class Meta:
            model = Kinds
            fields = [name]
            extra_kwargs = {name: {"read_only": False}}

    return generics.RetrieveUpdateAPIView.as_view(queryset=Kinds.objects.all(), serializer_class=Serializer)


def put(pk, name, data, format_):
    response = rest_view(name)(APIRequestFactory().put("/", data, format=format_), pk=pk)
    return response.status_code != 200 and response.data


def rest_form(pk, name):
    response = rest_view(name)(APIRequestFactory().get("/"), pk=pk)
    return put(pk, name, as_sent(HTMLFormRenderer().render(response.data)), "multipart")


def rest_json(pk, name):
    response = rest_view(name)(APIRequestFactory().get("/"), pk=pk)
    return put(pk, name, json.loads(response.render().content), "json")


@pytest.mark.parametrize("language", ["en", "de"])
@pytest.mark.parametrize("save_untouched", [model_form, disabled_form, admin_form, rest_form, rest_json])
def test_value_is_accepted_and_stays_the_same(save_untouched, language, settings):
    settings.USE_THOUSAND_SEPARATOR = language == "de"
    faults = []
    with isolate(), translation.override(language):
        row = Kinds.objects.create()
        for name, (_, values) in FIELDS.items():
            ref = getattr(row, name)
            for value in values:
                if value == math.inf and save_untouched is rest_json:
                    continue  # REST framework cannot render it, also for a column
                ref.set(value)
                before = repr(ref.get())
                errors = save_untouched(row.pk, name)
                if errors or repr(ref.get()) != before:
                    faults.append(f"{LABELS[name]}: {before} gives {errors or repr(ref.get())}")
    assert not faults, "\n".join(faults)


@pytest.mark.parametrize("case", [case for case in CASES if "choice" in case])
def test_rest_form_keeps_a_choice_even_if_it_is_empty(case):
    _, with_ref, value = CASES[case]
    serializer_class = serializer_of(with_ref)
    with isolate():
        row = with_ref.objects.create(value=value)
        data = as_sent(HTMLFormRenderer().render(serializer_class(row).data))
        form = serializer_class(row, QueryDict(urlencode(data)))
        assert form.is_valid()
        assert form.save().value.get() == value
