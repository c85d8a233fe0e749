"""The examples of the pages on locks run on the memory backend."""

import pytest

from tests.support.examples import run_examples


@pytest.mark.usefixtures("dref_isolated")
@pytest.mark.parametrize("page", ["guide/locks.md", "guide/coordination.md", "reference/locks.md"])
def test_every_example_of_the_pages_on_locks_runs(page: str) -> None:
    assert run_examples(f"docs/{page}")
