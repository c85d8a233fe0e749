"""The pytest fixture `override_flag`. Loaded in every project's tests, so it imports nothing of ours at the top."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest


@pytest.fixture
def override_flag() -> Iterator[Callable[..., None]]:
    """Provides a function that overrides a flag until the test ends: `override_flag("new-checkout", on=True)`."""
    from . import testing

    with ExitStack() as stack:

        def override(name: Any, on: bool, **options: str) -> None:
            stack.enter_context(testing.override_flag(name, on, **options))

        yield override
