"""Whatever the write, a block whose rows have changed is told to refresh, and the database gets Django's statements."""

import pytest
from django.db import connections

from dref_django import track
from dref_django.tracking import instances, parents, shapes
from tests.support.effort import THOROUGH
from tests.tracking.orders.models import Courier, Customer, Label, Order

from .pages import Pages, commits_anywhere
from .writes import KINDS, Writes

pytestmark = [commits_anywhere, pytest.mark.trial, pytest.mark.usefixtures("shared_backend")]

BY = ["customer", "courier", "name"]
ROUNDS = 40 if THOROUGH else 3


def first_miss(alias, rounds):
    """Does each kind of write once per round. Returns the first change that a page has missed, or None."""
    track(Order, by=BY)
    track(Customer)
    writes = Writes(alias, seed=1)
    querysets = writes.querysets()
    pages = Pages(querysets)
    after = [set(rows.values_list()) for rows in querysets]
    spared = 0
    for _ in range(rounds):
        for kind in writes.random.sample(KINDS, len(KINDS)):
            writes.do(kind)
            before, after = after, [set(rows.values_list()) for rows in querysets]
            changed = {number for number, rows in enumerate(after) if rows != before[number]}
            refreshed = pages.refreshed()
            if missed := changed - refreshed:
                return f"after {kind}, the pages {missed} are out of date"
            spared += bool(changed) and len(refreshed) < len(querysets)
    assert spared > rounds * len(KINDS) / 4, "many writes must prove something, or there is nothing to miss"
    return None


def test_no_page_misses_a_change(alias):
    assert len(KINDS) >= 30
    assert first_miss(alias, ROUNDS) is None


WRONG_PROOFS = {
    "an instance counts after a move": (instances, "distrust", lambda columns: None),
    "OR counts as AND": (shapes, "_NOT_ONLY_AND", frozenset()),
    "a transaction keeps its first proof": (parents.Touched, "merged", lambda self, other: self),
}


@pytest.mark.parametrize("bug", WRONG_PROOFS)
def test_planted_wrong_proof_is_found(bug, monkeypatch):
    monkeypatch.setattr(shapes, "LONGEST_CACHED", 0)
    monkeypatch.setattr(*WRONG_PROOFS[bug])
    assert first_miss("default", rounds=10)


def statements_of_all_writes(alias):
    """Returns what the database gets, after all other execute wrappers."""
    sent = []

    def record(execute, sql, params, many, context):
        if "SAVEPOINT" not in sql:  # their names have a running number
            sent.append((sql, params))
        return execute(sql, params, many, context)

    for model in (Order, Customer, Courier, Label):
        model.objects.all().delete()
    with connections[alias].execute_wrapper(record):
        writes = Writes(alias, seed=2)
        for kind in KINDS:
            writes.do(kind)
    return sent


def test_database_gets_the_same_statements_as_without_tracking(alias):
    untracked = statements_of_all_writes(alias)
    track(Order, by=BY)
    assert statements_of_all_writes(alias) == untracked
    assert len(untracked) > len(KINDS)
