"""The examples of docs/guide/series.md run."""

import pytest

from tests.support.examples import run_examples


@pytest.mark.usefixtures("clock")
def test_every_example_of_the_page_runs():
    assert run_examples("docs/guide/series.md")
