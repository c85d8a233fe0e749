"""The examples of docs/guide/transactions.md run on the memory backend."""

import pytest

from tests.support.examples import run_examples


@pytest.mark.usefixtures("dref_isolated")
def test_every_example_of_the_page_on_transactions_runs() -> None:
    assert run_examples("docs/guide/transactions.md")
