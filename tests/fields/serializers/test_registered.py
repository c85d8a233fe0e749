"""`dumpdata` has the ref fields although the project has registered a serializer of its own, or it warns."""

import io
import json
import sys
from importlib import import_module
from types import ModuleType

import pytest
from django.core import serializers
from django.core.management import call_command
from django.core.serializers import json as django_json
from django.core.serializers import python

from tests.fields.shop.models import Article, Author

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("memory")]


@pytest.fixture
def register(monkeypatch):
    serializers.get_serializer_formats()
    monkeypatch.setattr(serializers, "_serializers", dict(serializers._serializers))

    def register(name, serializer, deserializer=None):
        module = ModuleType("own_format")
        module.Serializer = serializer
        module.Deserializer = deserializer
        monkeypatch.setitem(sys.modules, module.__name__, module)
        serializers.register_serializer(name, module.__name__)

    return register


def dump(label, name):
    out = io.StringIO()
    call_command("dumpdata", label, format=name, stdout=out)
    return out.getvalue()


@pytest.mark.parametrize(
    ("name", "module"),
    [("json", "json"), ("jsonl", "jsonl"), ("xml", "xml_serializer"), ("yaml", "pyyaml"), ("mine", "json")],
)
def test_subclass_is_extended_for_dumpdata_only(register, capsys, name, module):
    base = import_module(f"django.core.serializers.{module}")

    class Shouting(base.Serializer):
        def handle_field(self, obj, field):
            obj.title = obj.title.upper()
            super().handle_field(obj, field)

    register(name, Shouting, base.Deserializer)
    article = Article.objects.create(title="tea", views=407, reactions={"wow": 1})
    assert "views" not in serializers.serialize(name, Article.objects.all())
    text = dump("shop.Article", name)
    article.delete()
    [loaded] = serializers.deserialize(name, text)
    loaded.save()
    found = Article.objects.get()
    assert (found.title, found.views.get(), found.reactions.get()) == ("TEA", 407, {"wow": 1})
    assert capsys.readouterr().err == ""


def test_other_callers_pass_their_queryset_to_the_serializer(register):
    class Sorting(django_json.Serializer):
        def serialize(self, queryset, **options):
            return super().serialize(queryset.order_by("title"), **options)

    register("json", Sorting)
    Article.objects.bulk_create([Article(title="b"), Article(title="a")])
    rows = json.loads(serializers.serialize(format="json", queryset=Article.objects.all(), object_count=2))
    assert [row["fields"]["title"] for row in rows] == ["a", "b"]


def test_dumpdata_names_the_fields_that_another_format_lacks(register, capsys):
    class Lines(python.Serializer):
        internal_use_only = False

        def end_serialization(self):
            self.stream.write("\n".join(row["model"] for row in self.objects))

    register("lines", Lines)
    Article.objects.create(author=Author.objects.create())
    assert dump("shop.Author", "lines") == "shop.author"
    assert capsys.readouterr().err == ""
    assert dump("shop.Article", "lines") == "shop.article"
    warning = capsys.readouterr().err
    assert "'lines'" in warning
    assert "shop.Article.views" in warning
