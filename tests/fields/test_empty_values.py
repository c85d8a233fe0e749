"""The ref of a row can be compared with "" and None, as the admin does."""

import json

import pytest
from asgiref.sync import async_to_sync
from django.contrib.admin.utils import display_for_value
from rest_framework import serializers

from dref_django import backends
from dref_django.core.commands import Write
from tests.fields.counted import sent
from tests.fields.shop.models import Article, Mood, Offer
from tests.support.kinds import installed, make
from tests.support.servers import RedisServer

pytestmark = pytest.mark.django_db


def answers(ref):
    return ref == "", ref != "", ref == None, ref in ("", None)  # noqa: E711


@pytest.mark.usefixtures("memory")
@pytest.mark.parametrize("value", ["", None, "a"])
def test_answers_are_those_of_the_value(value):
    async def in_loop(row):
        return answers(row.remark)

    new, saved = Offer(remark=value), Offer.objects.create(remark=value)
    for ref in (new.remark, saved.remark, Offer.objects.all()[0].remark, Offer.remark.at(saved.pk)):
        assert answers(ref) == answers(value)
    assert async_to_sync(in_loop)(Offer.objects.get()) == answers(value)
    with pytest.raises(TypeError, match="cannot be compared"):
        assert saved.remark == "a"


@pytest.mark.usefixtures("memory")
def test_comparison_reads_no_more_than_showing_the_value():
    Article.objects.bulk_create(Article(label="a") for _ in range(3))
    rows = list(Article.objects.all())
    with sent(backends.get_backend()) as batches:
        assert not any(row.views in ("", None) or row.label == None for row in rows)  # noqa: E711
        assert not batches
        assert [display_for_value(row.label, "-") for row in rows] == ["a"] * 3
    assert len(batches) == 1


@pytest.mark.usefixtures("memory")
def test_value_that_compares_only_with_its_own_class_is_shown(monkeypatch):
    monkeypatch.setattr(Mood, "__eq__", lambda self, other: vars(self) == vars(other))
    monkeypatch.setattr(Article._meta.get_field("mood"), "ref_default", None)
    article = Article.objects.create(mood=Mood())
    assert display_for_value(article.mood, "-") == str(Mood())


@pytest.mark.usefixtures("memory")
def test_rest_framework_renders_an_empty_choice(monkeypatch):
    monkeypatch.setattr(Offer._meta.get_field("title"), "choices", [("", "Not set"), ("a", "A")])
    monkeypatch.setattr(Offer._meta.get_field("remark"), "choices", [("", "Not set"), ("a", "A")])  # holds None

    class OfferSerializer(serializers.ModelSerializer):
        class Meta:
            model = Offer
            fields = ["title", "remark"]

    data = OfferSerializer(Offer.objects.create()).data
    assert json.dumps(data) == '{"title": "", "remark": ""}'


@pytest.mark.usefixtures("memory")
def test_unreadable_value_is_logged_and_is_not_empty(caplog):
    article = Article.objects.create()
    backends.get_backend().execute([Write(article.label.name, 7)])
    assert article.label != ""
    assert "cannot be read" in caplog.text


def test_comparison_works_during_an_outage(request):
    with RedisServer() as server, installed(make("redis", request, options={"URL": server.url}, timeout=0.1)):
        Offer.objects.bulk_create([Offer(), Offer()])
        server.stop()
        assert [offer.title == "" for offer in Offer.objects.all()] == [True, True]
