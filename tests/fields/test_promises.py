"""Promises of the guide's page on model fields."""

import secrets
from io import StringIO

import pytest
from django.core.management import call_command
from django.db import transaction
from django.forms import modelform_factory
from django.http import HttpResponse

from dref_django import Unavailable
from dref_django.fields import DRefField
from dref_django.fields.databases import aliases
from dref_django.monitoring import health
from dref_django.monitoring.health import State
from dref_django.testing import ManualClock, isolate
from tests.admin.forms import Form
from tests.fields.shop.models import Article, Ticket
from tests.settings import NOWHERE_REDIS
from tests.support.kinds import installed, make
from tests.support.patience import PATIENCE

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


def test_validators_do_not_bound_a_decrement():
    assert Ticket.objects.create(title="a").priority.decrement() == -1


def test_increment_raises_while_the_backend_is_out_of_reach(request):
    article = Article.objects.create(title="a")
    with installed(make("redis", request, options={"URL": NOWHERE_REDIS}, timeout=0.01)), pytest.raises(Unavailable):
        article.views.increment()


def test_key_prefix_of_its_own_keeps_staging_from_the_values_of_production(request):
    production = secrets.token_hex(8)
    with installed(make("redis", request, prefix=production)):
        Article.views.at(pk=7).set(5)
    with installed(make("redis", request, prefix=f"{production}-staging")):
        assert Article.views.at(pk=7).increment() == 1
    with installed(make("redis", request, prefix=production)):
        assert Article.views.at(pk=7).get() == 5


@pytest.mark.django_db(transaction=True, databases=["default", "pg"])
def test_database_at_another_address_is_degraded_until_it_is_adopted(request, monkeypatch):
    prefix = secrets.token_hex(8)

    def state_after(*commands):
        with installed(make("redis", request, prefix=prefix)):  # as a new process has it
            for command in commands:
                call_command("dref", *command.split(), stdout=StringIO())
            return health.check(timeout=PATIENCE).state

    assert state_after("adopt") is State.READY
    with monkeypatch.context() as patch:
        address = aliases.address
        patch.setattr(aliases, "address", lambda alias: address(alias) + (" moved" if alias == "default" else ""))
        assert state_after() is State.DEGRADED
        assert state_after("adopt --only") is State.READY
    assert state_after() is State.DEGRADED
