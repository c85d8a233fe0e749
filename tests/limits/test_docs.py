"""The examples of the pages about limits run."""

import pytest

from tests.support.examples import run_examples


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize("page", ["guide/limits.md", "reference/limits.md"])
def test_every_example_of_the_page_runs(page):
    assert run_examples(f"docs/{page}")
