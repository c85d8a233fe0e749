"""The examples of docs/guide/logs.md run."""

import pytest
from django.contrib.auth.models import Group
from django.db import connections, transaction

from tests.support.examples import BLOCK, ROOT, run_examples
from tests.support.own_logs import own_logs  # noqa: F401

PAGE = "docs/guide/logs.md"


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("clock")
def test_every_example_of_the_page_runs(capsys):
    assert run_examples(PAGE)
    assert capsys.readouterr().out == "refunded 7 500\n"


@pytest.mark.django_db(transaction=True, databases=["default", "pg"])
def test_the_first_example_is_an_outbox_on_postgres(settings, monkeypatch):
    monkeypatch.setattr(connections._connections, "default", connections["pg"])
    del settings.DREF_TEST_BACKEND
    settings.DREF_BACKEND = {"BACKEND": "postgres", "KEY_PREFIX": "outbox", "OPTIONS": {"DATABASE_ALIAS": "pg"}}
    example = {"__name__": __name__}
    exec(BLOCK.search((ROOT / PAGE).read_text())[2], example)  # noqa: S102
    position = example["orders"].info().last

    example["pay"](Group(pk=1, name="paid"))
    with transaction.atomic():
        example["pay"](Group(pk=2, name="rolled back"))
        transaction.set_rollback(True)

    assert [event.value.order for event in example["orders"].read(after=position)] == [1]
    assert [group.pk for group in Group.objects.all()] == [1]
