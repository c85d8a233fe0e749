"""The examples of the guide's pages on the admin run on the memory backend."""

import pytest

from tests.support.examples import run_examples


@pytest.mark.usefixtures("dref_isolated")
@pytest.mark.parametrize("page", ["docs/guide/admin.md", "docs/guide/editing.md", "docs/guide/history.md"])
def test_every_example_of_the_page_runs(page: str) -> None:
    assert run_examples(page)
