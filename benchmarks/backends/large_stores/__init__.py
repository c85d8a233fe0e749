"""Does a call cost more beside many others of its kind?

Runs each public operation, blocking and async, beside 1,000 others and beside many, and compares the processor time of
this process and the servers. Needs Linux.

python -m benchmarks.backends.large_stores redis          # every operation on one backend
python -m benchmarks.backends.large_stores redis locks    # those of one kind
"""

import json
import sys
from typing import Final

from benchmarks import harness

from .measuring import BACKENDS, FEW, Figure

GROWS: Final = 0.5
"""Above this ratio, the processor's caches and noise can be the cause."""


def main() -> None:
    figures = []
    for backend in BACKENDS:
        child = harness.start("benchmarks.backends.large_stores", "--json", backend)
        lines = child.communicate()[0].splitlines()
        if child.returncode:
            sys.exit(child.returncode)
        figures += [Figure(*json.loads(line)) for line in lines]
    show([figure for figure in figures if figure.ratio <= GROWS], "operations that grow")


def show(figures: list[Figure], title: str) -> None:
    rows = [
        (each.operation, each.backend, each.beside, f"{each.few:,.1f}", f"{each.many:,.1f}", shown(each.ratio))
        for each in figures
    ]
    harness.table((title, "backend", "beside", f"µs beside {FEW:,}", "µs beside all", "ratio"), rows)


def shown(ratio: float) -> str:
    """Formats a ratio, with a second decimal place only where it is more than noise."""
    digits = 2 if ratio <= GROWS else 1
    return f"{ratio:.{digits}f}"
