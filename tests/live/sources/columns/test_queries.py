"""The query that reads watched rows, for websockets and for polls."""

import pytest
from django.db import connections, models

from dref_django.live.delivery.column_queries import select
from dref_django.live.sources.columns import Table
from tests.live.sources.columns.models import Agent, Row
from tests.live.sources.columns.pages import ALIAS

pytestmark = [
    pytest.mark.usefixtures("database"),
    pytest.mark.parametrize("database", ["default", "postgresql"], indirect=True),
]


class ShiftedKey(models.BigAutoField):
    """Hides the stored number, as the fields for hashed ids do."""

    def from_db_value(self, value, expression, connection):
        return value + 1000

    def get_prep_value(self, value):
        return value - 1000


class ShiftedAgent(Row):
    id = ShiftedKey(primary_key=True)
    name = models.CharField(max_length=40)

    class Meta(Row.Meta):
        db_table = Agent._meta.db_table


def names(model, keys):
    return select(Table(model, ALIAS, "", None), keys, ["name"], connections[ALIAS])


def test_automatic_keys_need_no_parameters():
    Agent.objects.bulk_create(Agent(pk=pk, name=str(pk)) for pk in (-3, 1, 2))
    parameters = []

    def record(execute, sql, params, many, context):
        parameters.append(params)
        return execute(sql, params, many, context)

    with connections[ALIAS].execute_wrapper(record):
        found = names(Agent, [-3, 2, 7, models.BigIntegerField.MAX_BIGINT])
    assert found == {-3: {"name": "-3"}, 2: {"name": "2"}}
    assert parameters == [()]


def test_text_never_becomes_part_of_the_sql():
    with pytest.raises(ValueError, match="str"):
        names(Agent, ["1) OR (1 = 1"])


def test_subclass_of_an_automatic_key_converts_its_values():
    Agent.objects.create(pk=1)
    assert names(ShiftedAgent, [1001]) == {1001: {"name": "Ann"}}
