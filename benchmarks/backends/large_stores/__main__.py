"""Measures one backend, and prints every operation."""

import argparse
import json

from . import show
from .measuring import BACKENDS, KINDS, measure

parser = argparse.ArgumentParser(prog="python -m benchmarks.backends.large_stores", description=__doc__)
parser.add_argument("backend", choices=BACKENDS)
parser.add_argument("kinds", nargs="*", metavar="KIND", help=f"of {', '.join(KINDS)}; default: all")
parser.add_argument("--json", action="store_true", help="a line of JSON for each operation")
options = parser.parse_args()
if unknown := sorted(set(options.kinds) - set(KINDS)):
    parser.error(f"no such kind: {', '.join(unknown)}")
figures = measure(options.backend, options.kinds or [name for name in KINDS if KINDS[name].runs_on(options.backend)])
if options.json:
    print(*map(json.dumps, figures), sep="\n")
else:
    show(figures, "operation")
