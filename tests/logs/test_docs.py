"""The examples of docs/logs.md run."""

import pytest

from tests.support.examples import run_examples


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("clock")
def test_every_example_of_the_page_runs():
    assert run_examples("docs/logs.md") == 3
