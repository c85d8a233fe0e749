"""The examples of the pages on locks run on the memory back end."""

from __future__ import annotations

import pytest

from tests.support.examples import run_examples


@pytest.mark.usefixtures("dref_isolated")
@pytest.mark.parametrize(
    ("page", "count"), [("guide/locks.md", 3), ("guide/coordination.md", 5), ("reference/locks.md", 1)]
)
def test_every_example_of_the_pages_on_locks_runs(page: str, count: int) -> None:
    assert run_examples(f"docs/{page}") == count
