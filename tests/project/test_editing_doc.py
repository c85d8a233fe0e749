"""The examples of the guide's pages on the admin run on the memory back end."""

from __future__ import annotations

import pytest

from tests.support.examples import run_examples


@pytest.mark.usefixtures("dref_isolated")
@pytest.mark.parametrize(("page", "examples"), [("docs/guide/admin.md", 1), ("docs/guide/editing.md", 2)])
def test_every_example_of_the_page_runs(page: str, examples: int) -> None:
    assert run_examples(page) == examples
