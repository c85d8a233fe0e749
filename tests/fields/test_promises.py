"""Promises of the guide's page on model fields."""

import pytest
from django.core.management import call_command
from django.db import transaction
from django.forms import modelform_factory
from django.http import HttpResponse

from dref_django.fields import DRefField
from dref_django.testing import ManualClock, isolate
from tests.admin.forms import Form
from tests.fields.shop.models import Article

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("memory")]


def test_deletion_in_a_savepoint_that_rolls_back_keeps_the_values():
    gone, kept = Article.objects.create(title="a", views=1), Article.objects.create(title="b", views=2)
    views_of_gone = Article.views.at(pk=gone.pk)
    with transaction.atomic():
        gone.delete()
        with transaction.atomic():
            Article.objects.filter(pk=kept.pk).delete()
            transaction.set_rollback(True)
    assert (views_of_gone.get(), kept.views.get()) == (0, 2)


def test_mutable_default_is_each_readers_own():
    field = DRefField(default=["a"])
    field.decode(None).append("b")
    assert field.decode(None) == ["a"]


def test_dumpdata_and_loaddata_carry_the_values(tmp_path):
    Article.objects.create(title="a", views=5, reactions={"up": 2})
    call_command("dumpdata", "shop.Article", output=tmp_path / "shop.json", verbosity=0)
    Article.objects.all().delete()
    call_command("loaddata", tmp_path / "shop.json", verbosity=0)
    article = Article.objects.get()
    assert (article.views.get(), article.reactions.get()) == (5, {"up": 2})


def test_edit_in_a_form_keeps_the_time_to_live():
    clock = ManualClock()
    with isolate(clock=clock):
        article = Article.objects.create(title="a")
        article.label.set("Sale", ttl=60)
        form_class = modelform_factory(Article, fields=["label"])
        shown = Form(HttpResponse(f"<form novalidate>{form_class(instance=article)}</form>")).data
        form_class(shown | {"label": "Big sale"}, instance=article).save()
        assert article.label.get() == "Big sale"
        clock.advance(61)
        assert article.label.get() == ""
