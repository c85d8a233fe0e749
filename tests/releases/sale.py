"""Runs a sale on worker processes of several releases, and keeps its accounts."""

import json
import os
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack

from tests.releases.seller import STOCK
from tests.support.children import ROOT, Conversation
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

SALES_PER_PHASE = 5
"""The least that each worker sells in each phase. It is more than a worker can have in progress before."""
ITEMS_PER_PHASE = 2
"""The least number of items that sell out in each phase."""


class Worker(Conversation):
    """A process of `seller.py`, on the package in `tree`."""

    def __init__(self, tree, folder, backend, database):
        self.tree = tree
        self.backend = backend
        given = str(tree), {**backend, "TIMEOUT": PATIENCE / 2}, database
        paths = [str(tree), str(ROOT)]
        program = f"import sys; sys.path[:1] = {paths!r}; from tests.releases.seller import main; main{given!r}"
        env = {name: value for name, value in os.environ.items() if not name.startswith(("DREF_", "DJANGO_"))}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        super().__init__(subprocess.Popen([sys.executable, "-c", program], cwd=folder, env=env, text=True, **pipes))

    def ask(self, *order):
        self.tell(json.dumps(order))
        result, error = self.hears("answer")
        assert error is None, error
        return result

    def stop(self):
        self.tell(json.dumps(["exit"]))
        assert self.ends() == 0


class Sale(ExitStack):
    """Its workers are killed at the end of the block."""

    def __init__(self, folder, database):
        super().__init__()
        self._folder = folder
        self._database = database
        self.sellers = []
        self.last_item = 0
        """The last item that was put on sale. All before it have sold out."""
        self.sold = Counter()
        """How often each pair of an item and a piece's number was sold."""
        self.unknown = Counter()
        """For each item, the calls that raised `OutcomeUnknown`."""

    def worker(self, tree, backend):
        """Starts a worker that does not sell yet. The sellers would slow its start, so call this before the sale."""
        worker = self.enter_context(Worker(tree, self._folder, backend, self._database))
        assert worker.ask("progress")["sales"] == 0
        return worker

    def join(self, worker):
        worker.ask("start", max(self._progress("item"), default=0))
        self.sellers.append(worker)

    def leave(self, worker):
        """Lets the worker finish its calls and report them. Its process keeps running."""
        sold, unknown = worker.ask("finish")
        self.last_item = max(self.last_item, worker.ask("progress")["item"])
        self.sold.update(map(tuple, sold))
        self.unknown.update(unknown)
        self.sellers.remove(worker)

    def run_phase(self):
        """Waits until every seller has sold, and several items have sold out. Returns the releases that sold."""
        sales = self._progress("sales")
        item = max(self._progress("item"))

        def has_each_sold():
            now = self._progress("sales")
            return all(after >= before + SALES_PER_PHASE for before, after in zip(sales, now, strict=True))

        wait_until(has_each_sold, "every worker to sell", PATIENCE)
        wait_until(lambda: max(self._progress("item")) >= item + ITEMS_PER_PHASE, "items to sell out", PATIENCE)
        return {seller.tree for seller in self.sellers}

    def end(self):
        """Stops all sellers. The last item may be left unfinished."""
        for seller in list(self.sellers):
            self.leave(seller)

    def check(self, reader):
        """Compares what the workers have sold with the counters, as the worker `reader` finds them."""
        assert [piece for piece, times in self.sold.items() if times > 1] == [], "sold twice"
        assert [piece for piece in self.sold if piece[1] not in range(STOCK)] == [], "oversold"
        left = reader.ask("pieces_left", self.last_item + 1)
        assert left[:-1] == [0] * self.last_item
        for item, pieces_left in enumerate(left):
            reported = {number for sold_item, number in self.sold if sold_item == item}
            taken = set(range(pieces_left, STOCK))
            assert reported <= taken, f"item {item} has pieces that were sold, but not taken"
            assert len(taken - reported) <= self.unknown[item], f"item {item} has lost pieces"

    def _progress(self, key):
        return [seller.ask("progress")[key] for seller in self.sellers]
