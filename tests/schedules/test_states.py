"""States that a scheduler reads and replaces together, on every backend."""

from unittest.mock import patch

from dref_django import DRefError, schedule
from dref_django.backends import Backend
from dref_django.schedules.declared import Schedule, schedules
from dref_django.schedules.rules import ScheduleState
from dref_django.schedules.states import KnownState, read, write


def test_only_states_that_nobody_has_changed_are_replaced(any_backend: Backend) -> None:
    for name in "abcd":
        schedule(every=1, name=name)(print)
    ours, theirs = ([KnownState(each) for each in schedules()] for _ in range(2))
    read(ours)
    read(theirs)
    assert write(dict.fromkeys(theirs[1:3], ScheduleState(token=5))) == theirs[1:3]
    assert write(dict.fromkeys(ours, ScheduleState(token=1))) == [ours[0], ours[3]]
    read(theirs)
    for known in (ours, theirs):
        assert [each.state and each.state.token for each in known] == [1, 5, 5, 1]


def test_state_is_known_again_after_a_read_that_failed(any_backend: Backend) -> None:
    known = KnownState(Schedule("report", print, "0 3 * * *"))
    write({known: ScheduleState()})
    with patch.object(any_backend, "execute", side_effect=DRefError("refused once")):
        read([known])
    read([known])
    assert known.state == ScheduleState()
