"""Runs the trial with new seeds. A seed repeats the steps, but not which process wins a takeover.

python -m tests.backends.raft.busy_host --seconds 600
"""

import argparse
import os
import secrets
import tempfile
import time
from pathlib import Path

import django

from .trial import ROOT, run

STEPS = 40


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(2**31), help="the first one (default: random)")
    parser.add_argument("--seconds", type=float, default=600.0, help="for how long (default: %(default)g)")
    parser.add_argument("--tree", type=Path, action="append", help="a folder with a dref_django to run; repeat to mix")
    options = parser.parse_args()
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "tests.settings")
    django.setup()
    trees = [tree.resolve() for tree in options.tree or [ROOT]]
    end = time.monotonic() + options.seconds
    seed = options.seed
    while time.monotonic() < end:
        print(f"seed {seed}:", end=" ", flush=True)
        with tempfile.TemporaryDirectory() as folder:
            print(dict(run(Path(folder), seed, STEPS, trees)), flush=True)
        seed += 1


if __name__ == "__main__":
    main()
