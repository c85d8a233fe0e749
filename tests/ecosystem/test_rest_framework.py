"""Django REST framework and the empty values of ref fields. `test_beside_columns.py` has the common cases."""

import json

import pytest
from asgiref.sync import async_to_sync
from rest_framework import serializers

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
