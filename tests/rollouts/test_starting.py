"""Starting a rollout does not break a call that worked before."""

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any
from uuid import UUID

import pytest
from django.utils.functional import SimpleLazyObject

from dref_django import Flag
from dref_django.testing import isolate
from tests.support.callers import Caller


@pytest.fixture
def flag() -> Iterator[Flag]:
    with isolate():
        yield Flag("checkout")


def test_time_rules_work_without_use_tz(flag: Flag, settings: Any) -> None:
    settings.USE_TZ = False
    flag.roll_out(percent=100, until=datetime(2999, 1, 1, tzinfo=UTC))
    assert flag.on("1")


def test_uuid_is_a_key(flag: Flag) -> None:
    flag.roll_out(percent=50)
    keys = [UUID(int=number) for number in range(20)]
    assert [flag.on(key) for key in keys] == [flag.on(str(key)) for key in keys]


def test_wrong_argument_is_refused_before_there_are_rules(flag: Flag, call: Caller) -> None:
    with pytest.raises(TypeError, match="a request, a user, a key"):
        call(flag, "on", object())


def test_lazy_object_of_a_wrong_type_is_not_taken_for_a_key(flag: Flag) -> None:
    flag.roll_out(percent=50)
    with pytest.raises(TypeError, match="a request, a user, a key"):
        flag.on(SimpleLazyObject(object))
