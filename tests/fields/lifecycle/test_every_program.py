"""Every short program gets the same result from ref fields as from columns, or `UnsavedRow` before any harm.

`programs/steps.py` has the steps. After a program, the values of its instances and of all rows are compared. An open
transaction is then committed, and they are compared again.
"""

import itertools
import random
from pathlib import Path

import pytest

from tests.fields.lifecycle.programs.comparison import Comparison
from tests.fields.lifecycle.programs.steps import APPS, WithColumns, WithRefs
from tests.support.costly_repeats import simulates_in_full
from tests.support.effort import THOROUGH, repeats

pytestmark = pytest.mark.django_db(databases=["default", "pg"], transaction=True, available_apps=["dref_django"])

DIFFERENCES = {  # name: (what guarantees.md says, why it stays)
    "follows": ("An instance can show a newer value than a column would", "loading a row reads no values"),
    "only assigned": ("`save()` writes only assigned values", "it would revert other processes' increments"),
    "no rollback": ("A rollback doesn't undo `increment()` or `set()`", "the backend is not in the transaction"),
    "no row": ("A ref operation doesn't check that its row exists", "that would add a query to each one"),
}
KINDS = [
    ["assign"],
    ["set", "get_and_set", "compare_and_set", "unset_and_set_if_absent"],
    ["increment", "decrement", "update"],
    ["unset", "expire_later"],
    ["save"],
    ["assign_and_save", "upsert"],
    ["bulk_create", "force_insert", "save_title"],
    ["clear_key", "clear_key_and_add"],
    ["take_free_key", "take_used_key"],
    ["copy", "deepcopy"],
    ["pickle"],
    ["construct_copy", "create", "create_with_defaults"],
    ["construct_by_key"],
    ["load", "load_in_list"],
    ["switch"],
    ["update_or_create", "increment_by_key"],
    ["delete"],
    ["delete_evaluated"],
    ["delete_by_second_instance", "delete_by_second_queryset"],
    ["full_clean", "read", "prefetch"],
    ["refresh", "refresh_fields"],
    ["begin"],
    ["roll_back", "commit"],
    ["save_and_roll_back", "delete_and_roll_back"],
]
"""The steps, grouped by kind."""
STEPS = [step for kind in KINDS for step in kind]


@pytest.fixture
def run(database, create_table, monkeypatch):
    """A function that runs a program, and returns whether another step can follow it."""
    monkeypatch.setattr("django.db.models.base.apps", APPS)  # pickling and copying look up the model there
    for model in (WithColumns, WithRefs):
        create_table(model, database)
    failures = []

    def run(steps):
        try:
            return Comparison(database, DIFFERENCES.__getitem__).run(steps)
        except Exception as error:
            failures.append(f"{', '.join(steps)}: {error!r}")
            return False

    run.failures = failures
    return run


def assert_none_failed(run):
    assert not run.failures, "\n".join([f"{len(run.failures)} programs differ:", *run.failures[:50]])


def programs_of_three(pairs, rng):
    """Returns the programs that start with one of `pairs`. Unless THOROUGH, there is one for each three kinds."""
    if THOROUGH:
        return [(*pair, step) for pair in pairs for step in STEPS]
    programs = []
    for first, second in itertools.product(KINDS, repeat=2):
        if starts := [pair for pair in itertools.product(first, second) if pair in pairs]:
            programs += [(*rng.choice(starts), rng.choice(third)) for third in KINDS]
    return programs


@pytest.mark.trial
@pytest.mark.timeout(7200 if THOROUGH else 1200)  # on an idle core, all programs take 16 minutes
@pytest.mark.parametrize(
    ("pair", "share"),
    [  # the slower backends get a sample
        pytest.param(("default", "memory"), 1, id="default-memory"),
        pytest.param(("pg", "redis"), 0.01, id="pg-redis"),
        pytest.param(("pg", "postgres"), 0.01, id="pg-postgres"),
        pytest.param(("default", "raft"), 0.01, id="default-raft"),
    ],
    indirect=["pair"],
)
def test_programs_of_up_to_three_steps(run, share, record_property):
    rng = random.Random(0)
    firsts = [step for step in STEPS if run([step])]
    pairs = list(itertools.product(firsts, STEPS))
    tried = pairs if share == 1 or THOROUGH else rng.sample(pairs, len(pairs) // 20)
    ended = {pair for pair in tried if not run(pair)}
    programs = programs_of_three(dict.fromkeys(pair for pair in pairs if pair not in ended), rng)
    programs = rng.sample(programs, round(len(programs) * (share if simulates_in_full("programs") else share / 5)))
    for steps in programs:
        run(steps)
    record_property("programs", [len(STEPS), len(tried), len(programs)])
    assert_none_failed(run)


def test_longer_programs(run, backend, database):
    rng = random.Random(f"{type(backend).__name__} {database}")
    for _ in range(repeats(60)):
        run([rng.choice(rng.choice(KINDS)) for _ in range(rng.randint(4, 10))])
    assert_none_failed(run)


def test_manual_lists_the_differences():
    text = " ".join((Path(__file__).parents[3] / "docs/reference/guarantees.md").read_text("utf-8").split())
    assert [name for name, (words, _) in DIFFERENCES.items() if f"**{words}" not in text] == []
