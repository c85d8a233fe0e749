"""Runs seeds that no one has run yet, or replays one.

python -m tests.backends.raft.rehearsal --seconds 3600      for an hour, from a random seed on
python -m tests.backends.raft.rehearsal --seed 17           one again
python -m tests.backends.raft.rehearsal --deploy --seed 17  one again of those in which machines change their release
"""

import argparse
import itertools
import os
import secrets
import time

from .run import rehearse, rehearse_deploy


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, help="replay this one")
    parser.add_argument("--deploy", action="store_true", help="only rolling deploys (default: both kinds in turn)")
    parser.add_argument("--first", type=int, help="the first of the seeds to run (default: random)")
    parser.add_argument("--seconds", type=float, default=600.0, help="for how long (default: %(default)g)")
    options = parser.parse_args()
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "tests.settings")
    if options.seed is not None:
        print(dict((rehearse_deploy if options.deploy else rehearse)(options.seed)))
        return
    end = time.monotonic() + options.seconds
    for seed in itertools.count(secrets.randbelow(2**31) if options.first is None else options.first):
        if time.monotonic() > end:
            return
        is_deploy = options.deploy or seed % 2 == 1
        try:
            met = (rehearse_deploy if is_deploy else rehearse)(seed)
        except Exception:
            print(f"failed: python -m tests.backends.raft.rehearsal {'--deploy ' if is_deploy else ''}--seed {seed}")
            raise
        print(seed, dict(met), flush=True)


if __name__ == "__main__":
    main()
