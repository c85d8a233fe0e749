"""The Python examples of a page run, in order, in one namespace."""

import gc
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final

from dref_django.streams.callbacks import Subscription

ROOT: Final = Path(__file__).resolve().parents[2]
BLOCK: Final = re.compile(r"(<!-- no test: [^>]+ -->\n)?```python\n(.*?)```", re.DOTALL)


def run_examples(page: str, then: Callable[[], object] = lambda: None) -> int:
    """Runs those of `page` (a path from the project's root) not marked `no test`; returns how many those are.

    `then` is called while what they define still exists.
    """
    blocks = [code for exempt, code in BLOCK.findall((ROOT / page).read_text()) if not exempt]
    namespace: dict[str, object] = {"__name__": __name__}
    try:
        for number, code in enumerate(blocks):
            exec(compile(code, f"{page}, example {number}", "exec", dont_inherit=True), namespace)  # noqa: S102
        then()
    finally:
        _close_subscriptions(namespace)
        namespace.clear()
        gc.collect()  # a ref is declared for as long as it exists, and later tests may use its name
    return len(blocks)


def _close_subscriptions(namespace):
    """A callback that stayed registered would listen on the backend of every later test."""
    for value in namespace.values():
        if type(value) is Subscription:  # isinstance() would evaluate a lazy object
            value.close()
