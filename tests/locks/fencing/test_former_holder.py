"""A former holder changes no newer row, at whichever moment the newer holder writes it."""

import itertools

import pytest

from dref_django import LockLost, fence
from dref_django.locks.claims import MOST_KEYS

from .races import RACES, is_row_intact
from .writes import FORMER, FURTHER_WRITES, INSIDE, KEY, NEWER, OLDER, PAIRS, WRITES, Subject, marks_of

pytestmark = [pytest.mark.django_db(databases=["default", "pg"]), pytest.mark.mysql]

QUICK = {
    *itertools.product(["plain", "parent"], ["delete", "update with a join", "delete of a queryset"]),
    *itertools.product(["plain"], ["save", "update", "delete with a join"]),
    *itertools.product(["child"], ["update", "save of its own field"]),
    *itertools.product(["child with its own key", "composite"], ["delete with a join"]),
    ("child that inherits only the note", "update"),
    ("child that inherits only a foreign key", "update of owner_id"),
    ("hidden", "delete"),
}
"""One pair of model and write for each way to claim rows. The others are trials."""


def cases():
    for kind, write in PAIRS:
        marks = marks_of(write)
        if (kind, write) not in QUICK:
            marks.append(pytest.mark.trial)
        yield pytest.param(kind, write, marks=marks)


def lost_races(sessions, kind, write, races, more_rows=0):
    """Runs each race from each statement of the write. Returns those in which the newer row was changed."""
    outcomes = {}
    for name in races:
        for stop in itertools.count():
            subject = Subject(kind, sessions.alias, FORMER)
            sessions.newer.run(subject.reset, RACES[name].at_first)
            if more_rows:
                sessions.newer.run(subject.add_rows, more_rows)
            is_intact = is_row_intact(sessions, subject, WRITES[write], RACES[name], stop)
            if is_intact is None:
                break
            outcomes[f"{name} at statement {stop}"] = is_intact
    assert "stays at statement 0" in outcomes
    return [race for race, is_intact in outcomes.items() if not is_intact]


@pytest.mark.parametrize(("kind", "write"), list(cases()))
def test_newer_row_stays_as_it_is(sessions, kind, write):
    races = list(RACES)
    if write in FURTHER_WRITES:
        races.remove("is created")
    assert lost_races(sessions, kind, write, races) == []


@pytest.mark.trial
@pytest.mark.parametrize("write", ["update with a join", "delete of a queryset"])
def test_newer_row_stays_among_more_rows_than_one_statement_lists(sessions, write):
    races = [name for name, race in RACES.items() if not race.unfenced]  # the reference describes the others
    assert lost_races(sessions, "parent", write, races, more_rows=MOST_KEYS + 1) == []


@pytest.mark.parametrize(
    ("kind", "write"), [("plain", "bulk_update with the token"), ("child", "bulk_update with the parent's token")]
)
def test_bulk_update_of_all_fields_does_not_let_it_back_in(alias, kind, write):
    subject = Subject(kind, alias, OLDER)
    subject.reset(INSIDE)
    with fence(NEWER):
        WRITES[write](subject)
    with fence(FORMER), pytest.raises(LockLost):
        subject.row.save()


def test_child_that_is_gone_does_not_take_its_newer_parent_with_it(alias):
    subject = Subject("child", alias, OLDER)
    subject.reset(INSIDE)
    with fence(NEWER):
        subject.rows.get().delete(keep_parents=True)
    with fence(FORMER), pytest.raises(LockLost):
        subject.row.delete()
    assert Subject("parent", alias, OLDER).rows.get().pk == KEY


@pytest.mark.parametrize(("kind", "write"), [pytest.param(*pair, marks=marks_of(pair[1])) for pair in PAIRS])
def test_write_raises_if_the_row_is_newer_already(alias, kind, write):
    subject = Subject(kind, alias, NEWER)
    subject.reset(INSIDE)
    with fence(FORMER), pytest.raises(LockLost):
        WRITES[write](subject)
