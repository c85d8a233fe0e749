"""Every read-modify-write keeps the fields that this process does not know; input with a misspelt one is refused."""

from dataclasses import dataclass

import msgspec
import pytest
from asgiref.sync import async_to_sync
from django.core.management import CommandError, call_command
from django.forms import modelform_factory

from dref_django import DRef, Flag, InvalidValue, ValueTooLarge, schedule, transaction
from dref_django.live.page import writes
from dref_django.refs.base import undeclared
from dref_django.schedules import records, states
from dref_django.schedules.declared import schedules
from dref_django.schedules.rules import ScheduleState
from dref_django.testing import isolate
from tests.fields.shop.models import Article

ADMIN = "/admin/dref_django/ref/%s/change/"


@dataclass
class Sale:
    percent: int = 0


class Sales(msgspec.Struct):
    every: tuple[Sale, ...] = ()


@pytest.fixture(autouse=True)
def memory():
    with isolate():
        yield


def whole(ref):
    """The same value, as a later release sees it."""
    return undeclared(DRef(), ref.name)


@pytest.fixture
def sale():
    ref = DRef("sale", Sale())
    whole(ref).set({"percent": 1, "cap": 99})
    return ref


WAYS = {
    "compare_and_set": lambda ref: ref.compare_and_set(Sale(1), Sale(2)),
    "from the near cache": lambda ref: ref.compare_and_set(ref.peek(), Sale(2)),
    "async": lambda ref: async_to_sync(ref.acompare_and_set)(Sale(1), Sale(2)),
    "transaction": transaction()(lambda ref: ref.set(Sale(ref.get().percent + 1))),
    "shell": lambda ref: call_command("dref", "set", "sale", '{"percent": 2}', f"--if-version={ref.version()}"),
    "page": lambda ref: async_to_sync(writes.put)("sale", "default", '{"percent": 2}', ref.version()),
}


@pytest.mark.parametrize("way", WAYS)
def test_they_are_kept(any_backend, sale, way):
    WAYS[way](sale)
    assert whole(sale).get() == {"percent": 2, "cap": 99}


def test_set_without_a_read_replaces_everything(sale):
    with transaction():
        sale.set(Sale(2))
    assert whole(sale).get() == {"percent": 2}


def test_they_are_kept_in_a_tuple_of_a_struct():
    ref = DRef("sales", Sales())
    whole(ref).set({"every": ({"percent": 1, "cap": 99},)})
    assert ref.compare_and_set(ref.get(), Sales((Sale(2),)))
    assert whole(ref).get() == {"every": ({"percent": 2, "cap": 99},)}


def test_they_count_towards_the_size_limit():
    with isolate({"BACKEND": "memory", "MAX_VALUE_SIZE": 20}):
        ref = DRef("sale", Sale())
        whole(ref).set({"note": "x" * 10})
        with pytest.raises(ValueTooLarge):
            ref.compare_and_set(Sale(), Sale(2))


def test_a_misspelt_field_is_named_with_its_path():
    ref = DRef("sales", type=dict[str, list[Sale]])
    text = '{"may": [{}, {"precent": 2}]}'
    with pytest.raises(CommandError, match=r"may.*\[1\].*precent.*no such field"):
        call_command("dref", "set", "sales", text, "--new")
    with pytest.raises(InvalidValue, match="precent"):
        async_to_sync(writes.put)("sales", "default", text)
    assert ref.version() == 0


def test_the_admins_form(admin_client, sale):
    refused = admin_client.post(ADMIN % "sale", {"version": sale.version(), "value": '{"precent": 2}'})
    assert "no such field" in refused.text
    admin_client.post(ADMIN % "sale", {"version": sale.version(), "value": '{"percent": 2}'})
    assert whole(sale).get() == {"percent": 2, "cap": 99}


def test_rollouts_that_are_changed_and_reverted(admin_client):
    flag = Flag("beta")
    whole(flag.rollout).set({"percent": 5.0, "regions": ["at"]})
    flag.roll_out(percent=10)
    seen, when = f"{flag.version()}-{flag.rollout.version()}", flag.rollout.history()[0].when
    admin_client.post(ADMIN % "beta", {"seen": seen, "revert": when.isoformat()})
    assert (flag.rollout.get().percent, whole(flag.rollout).get()["regions"]) == (5, ["at"])


@pytest.mark.usefixtures("own_schedules")
def test_the_state_of_a_schedule():
    schedule(every=1, name="report")(print)
    known = states.KnownState(*schedules())
    whole(known.ref).set({"later": 1})
    states.read([known])
    for token in (1, 2):
        assert states.write({known: ScheduleState(token=token)})
    assert records.pause("report", actor="ann")
    assert whole(known.ref).get().items() >= {"later": 1, "token": 2, "paused_by": "ann"}.items()


@pytest.mark.django_db(transaction=True, available_apps=["dref_django", "tests.fields.shop"])
def test_model_forms():
    article, form = Article.objects.create(title="a"), modelform_factory(Article, fields=["mood"])
    whole(article.mood).set({"happy": 1, "cap": 99})
    shown = {"initial-mood": '{"happy": 1, "cap": 99}'}
    assert "hapy" in str(form({**shown, "mood": '{"hapy": 2}'}, instance=article).errors)
    form({**shown, "mood": '{"happy": 2}'}, instance=article).save()
    assert whole(article.mood).get() == {"happy": 2, "cap": 99, "note": ""}
