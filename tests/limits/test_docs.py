"""The examples of the pages about limits run."""

import pytest

from tests.support.examples import run_examples


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize(("page", "count"), [("guide/limits.md", 4), ("reference/limits.md", 1)])
def test_every_example_of_the_page_runs(page, count):
    assert run_examples(f"docs/{page}") == count
