"""Runs rounds of faults that no one has run yet.

python -m tests.locks.soak --seconds 600                 on each backend in turn
python -m tests.locks.soak --kind redis --seed 17        the same faults again, on one of them
"""

import argparse
import os
import random
import secrets
import tempfile
import time
from collections import Counter as Tally
from contextlib import ExitStack
from pathlib import Path

import django

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "tests.settings")
django.setup()

from tests.locks.soak.journal import JOURNAL, Record  # noqa: E402
from tests.locks.soak.sites import SITES, SoakSite  # noqa: E402
from tests.support.children import Child  # noqa: E402

WORKERS = 6
FAULTY = 20.0
"""Seconds of faults in a round."""
PATIENCE = 240.0
PROGRAM = "from tests.locks.soak.worker import main\nmain()"


class Soak:
    """The workers on one backend, and what they have written down."""

    def __init__(self, site: SoakSite, directory: Path, seed: int) -> None:
        self.seen: Tally[str] = Tally()
        self._site = site
        self._chance = random.Random(seed)
        self._faults = [*site.faults, self.freeze, *([self.kill] if site.is_shared else [])]
        self._records = {place: Record(directory / f"{place}") for place in range(1 if site.is_shared else WORKERS)}
        self._workers: dict[int, Child] = {}
        """By place; on the embedded cluster that is a machine."""
        for place in range(WORKERS):
            self.start(place)
        for worker in self._workers.values():
            worker.hears("ready", PATIENCE)

    def start(self, place: int) -> None:
        record = self._records[0 if self._site.is_shared else place]
        environment = {JOURNAL: str(record.journal), **self._site.environment()}
        self._workers[place] = Child(PROGRAM, self._site.backend(place), environment)

    def close(self) -> None:
        for worker in self._workers.values():
            with worker:
                worker.kill()

    def round(self) -> None:
        for worker in self._workers.values():
            worker.tell("go")
        end = time.monotonic() + FAULTY
        while time.monotonic() < end:
            time.sleep(self._chance.uniform(0, 3))
            fault = self._chance.choice(self._faults)
            fault(self._chance)
            self.seen[fault.__name__] += 1
        for worker in self._workers.values():
            worker.tell("rest")
        for worker in self._workers.values():
            worker.hears("rests", PATIENCE)
        self.check()

    def kill(self, chance: random.Random) -> None:
        place = chance.choice(list(self._workers))
        with self._workers[place] as worker:
            worker.kill()
        self.start(place)
        self._workers[place].tell("go")

    def freeze(self, chance: random.Random) -> None:
        worker = chance.choice(list(self._workers.values()))
        worker.freeze()
        time.sleep(chance.uniform(0, 3))
        worker.thaw()

    def check(self) -> None:
        """Raises AssertionError."""
        for place, record in self._records.items():
            self._workers[place].tell("report")
            taken, totals = self._workers[place].hears("report", PATIENCE)
            assert not taken, f"still taken though nobody works: {taken}"
            self.seen += record.check(totals)


def soak(kind: str, seconds: float, seed: int) -> None:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        running = Soak(SITES[kind](stack), directory, seed)
        stack.callback(running.close)
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            running.round()
            print(f"{kind}, seed {seed}: {dict(running.seen)}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kind", choices=SITES, action="append", help="the backend (default: each)")
    parser.add_argument("--seed", type=int, default=secrets.randbelow(2**31), help="of the faults (default: random)")
    parser.add_argument("--seconds", type=float, default=600.0, help="in all (default: %(default)g)")
    options = parser.parse_args()
    kinds = options.kind or list(SITES)
    for kind in kinds:
        soak(kind, options.seconds / len(kinds), options.seed)


if __name__ == "__main__":
    main()
