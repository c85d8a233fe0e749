"""A pytest plugin that marks the repeats of a feature's test on further backends, which `make matrix` runs.

A test is such a repeat if one of its parameters names a backend in `FURTHER`, and the same function also runs on memory
or Redis. So a test that is written for PostgreSQL or raft alone stays in `make test`. The repeats of a trial stay in
`make trials`.

It also marks the tests on a cluster as `posix`.
"""

from pathlib import Path

import pytest

FIRST = {"memory", "redis"}
FURTHER = {"postgres", "raft", "nodes", "cluster", "sharded"}
CLUSTERS = {"nodes", "cluster", "sharded"}
"""Tests start these themselves, which needs POSIX."""
ABOUT_BACKENDS = [
    Path(__file__).parents[1] / folder for folder in ("backends", "faults/locks", "releases", "testing/conformance")
]
"""In these folders the backend is what is tested, so that nothing is a repeat."""
IS_REPEAT = pytest.StashKey[bool]()
"""Also true for the repeats of a trial."""


def words_of(item):
    """The strings among its parameters, also as part of a pair such as ("pg", "redis")."""
    parameters = item.callspec.params.values() if hasattr(item, "callspec") else ()
    words = set()
    for parameter in parameters:
        parts = parameter if isinstance(parameter, tuple) else (parameter,)
        words.update(part for part in parts if type(part) is str)
    return words


def kinds_of(item):
    """The backends that its parameters name."""
    return words_of(item) & (FIRST | FURTHER)


def function_of(item):
    return item.nodeid.partition("[")[0]


@pytest.hookimpl(tryfirst=True)  # before `-m` and `-k` choose
def pytest_collection_modifyitems(items):
    kinds = {item: kinds_of(item) for item in items}
    first = [item for item in items if kinds[item] and kinds[item] <= FIRST]
    on_first = {function_of(item) for item in first}
    in_make_test = {function_of(item) for item in first if not item.get_closest_marker("trial")}
    for item in items:
        is_repeat = bool(kinds[item] & FURTHER) and function_of(item) in on_first
        item.stash[IS_REPEAT] = is_repeat and not any(item.path.is_relative_to(folder) for folder in ABOUT_BACKENDS)
        if item.stash[IS_REPEAT] and function_of(item) in in_make_test:
            item.add_marker("matrix")
        if kinds[item] & CLUSTERS:
            item.add_marker("posix")
