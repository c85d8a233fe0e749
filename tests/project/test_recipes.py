"""The documented recipes for jobs do what they say on three hosts that do not start together."""

from collections.abc import Iterator

import pytest

from dref_django.backends import Backend
from tests.support.children import Child
from tests.support.examples import BLOCK, ROOT
from tests.support.kinds import installed, make


@pytest.fixture
def backend(request: pytest.FixtureRequest) -> Iterator[Backend]:
    with installed(make("redis", request)) as backend:
        yield backend


def definition(page: str, function: str) -> str:
    """The paragraph of the page that defines the function, with the imports before it."""
    (block,) = [
        code for _, code in BLOCK.findall((ROOT / "docs/guide" / page).read_text()) if f"def {function}(" in code
    ]
    paragraphs = block.split("\n\n")
    (number,) = [number for number, text in enumerate(paragraphs) if f"def {function}(" in text]
    return "\n\n".join(paragraphs[: number + 1])


def test_quick_jobs_run_on_one_of_three_hosts_that_come_one_after_the_other(backend: Backend) -> None:
    results = []
    for _ in range(3):
        program = (
            f"{definition('coordination.md', 'daily_report')}\n\n{definition('locks.md', 'sync_prices')}\n\n"
            "say('results', daily_report(), sync_prices())"
        )
        with Child(program, backend) as host:
            results.append(host.hears("results"))
            assert host.ends() == 0
    assert results == [["sent", "synced"], [None, None], [None, None]]
