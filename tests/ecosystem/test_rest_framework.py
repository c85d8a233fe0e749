"""Django REST framework and the empty values of ref fields. `test_beside_columns.py` has the common cases."""

import json
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django.db import models
from django.test.utils import isolate_apps
from rest_framework import serializers

from dref_django.fields import DRefField
from dref_django.testing import isolate
from tests.ecosystem.twins.models import CASES
from tests.support.kinds import installed, make
from tests.support.servers import RedisServer

pytestmark = pytest.mark.django_db
Text = CASES['text ""'][1]


class StateSerializer(serializers.Serializer):
    value = serializers.ChoiceField([("", "Free"), ("busy", "Busy")])


def rendered(rows):
    return json.dumps(StateSerializer(rows, many=True).data)


def test_empty_choice_is_rendered_in_async_code():
    async def view(rows):
        return rendered(rows)

    with isolate():
        Text.objects.bulk_create([Text(value=""), Text(value="busy")])
        assert async_to_sync(view)(list(Text.objects.all())) == '[{"value": ""}, {"value": "busy"}]'


def test_empty_choice_is_rendered_during_an_outage(request):
    with RedisServer() as server, installed(make("redis", request, options={"URL": server.url}, timeout=0.1)):
        model = CASES["optional text null"][1]
        model.objects.bulk_create([model(), model()])
        server.stop()
        assert rendered(model.objects.all()) == '[{"value": ""}, {"value": ""}]'


@pytest.mark.parametrize(
    ("case", "options", "is_accepted"),
    [
        ('optional text "a"', {}, True),
        ('optional text "a"', {"allow_null": False}, False),
        ('text "a"', {}, False),
        ("flag true", {}, False),
        ("list []", {}, False),
    ],
)
def test_null_is_accepted_if_the_field_is_optional(case, options, is_accepted):
    _, with_ref, value = CASES[case]

    class Serializer(serializers.ModelSerializer):
        class Meta:
            model = with_ref
            fields = ["value"]
            extra_kwargs = {"value": options}

    with isolate():
        assert Serializer(with_ref.objects.create(value=value), {"value": None}).is_valid() is is_accepted


@pytest.mark.parametrize(
    ("options", "is_accepted"),
    [({}, False), ({"type": Any, "default": 1}, False), ({"default": None}, True), ({"blank": True}, True)],
)
@isolate_apps("tests.ecosystem.twins")
def test_untyped_field_accepts_null_only_if_it_is_declared_optional(options, is_accepted):
    attributes = {"__module__": Text.__module__, "value": DRefField(**options)}
    untyped = type("Untyped", (models.Model,), attributes)

    class Serializer(serializers.ModelSerializer):
        class Meta:
            model = untyped
            fields = ["value"]

    with isolate():
        assert Serializer(data={"value": None}).is_valid() is is_accepted


@pytest.mark.parametrize(
    ("case", "option"), [('blank choice ""', "allow_blank"), ("optional choice null", "allow_null")]
)
def test_empty_choice_is_accepted_with_the_option_that_the_reference_names(case, option):
    _, with_ref, value = CASES[case]

    class Serializer(serializers.ModelSerializer):
        class Meta:
            model = with_ref
            fields = ["value"]
            extra_kwargs = {"value": {option: True}}

    with isolate():
        serializer = Serializer(with_ref.objects.create(value="a"), {"value": value})
        assert serializer.is_valid()
        assert serializer.save().value.get() == value
