"""Whatever the order of sales, flushes, backups, losses and restores, no value ends older than its newest copy."""

import random
from contextlib import closing
from itertools import count
from typing import NamedTuple

import pytest

from dref_django.refs import bulk
from tests.management.conftest import dref

from .shop import SOLD_OUT, BackupShop, columns, stocks, uses_databases

pytestmark = uses_databases
KINDS = ["redis", "postgres", "raft"]


class Copy(NamedTuple):
    time: int
    stock: int


class Story:
    """Does random steps in a shop, and keeps its own account of the copies of each stock."""

    def __init__(self, shop, seed):
        self.shop = shop
        self.dice = random.Random(seed)
        self.clock = count(1)
        self.rows = [shop.add(1000 * number) for number in range(1, 5)]
        self.refs = [Copy(next(self.clock), stock) for stock in stocks()]
        self.files = {}
        self.flush()

    def flush(self):
        self.shop.flush()
        self.columns = list(self.refs)

    def back_up(self):
        self.files[self.shop.back_up()] = list(self.refs)

    def sell(self):
        """Returns the new copy of each stock that has changed."""
        changed = {}
        for number in self.dice.sample(range(len(self.rows)), 2):
            ref = self.rows[number].score
            if (left := ref.get() - SOLD_OUT) > 0:
                amount = left if self.dice.random() < 0.15 else self.dice.randint(1, min(left, 50))
                changed[number] = self.refs[number] = Copy(next(self.clock), ref.decrement(amount))
        return changed

    def deliver(self):
        number = self.dice.randrange(len(self.rows))
        self.refs[number] = Copy(next(self.clock), self.rows[number].score.increment(self.dice.randint(100, 900)))

    def trade(self):
        steps = [self.sell, self.sell, self.sell, self.deliver, self.flush, self.back_up, self.back_up]
        self.dice.shuffle(steps)
        for step in steps:
            step()

    def recover(self):
        self.shop.lose_store()
        required = list(self.columns)  # the newest copies that a finished restore has seen, and later sales
        offered = [[copy] for copy in self.columns]
        for is_last in (False, False, True):
            if self.dice.random() < 0.3:
                self.shop.flush()
            file = self.dice.choice(list(self.files)[-3:])
            for number, copy in enumerate(self.files[file]):
                offered[number].append(copy)

            answers = count()
            limit = -1 if is_last or self.dice.random() < 0.3 else self.dice.randrange(90)
            with self.shop.interrupting(lambda commands, answers=answers, limit=limit: next(answers) == limit):
                outcome = dref("restore", file, "--replace")
            assert outcome.code == 0 or (outcome.code == 70 and limit >= 0), outcome.err
            if outcome.code == 0:
                self.check(required, offered, self.files[file], outcome.err)
            if not is_last:
                for number, copy in self.sell().items():
                    required[number] = copy
                    offered[number].append(copy)

        assert columns() == stocks()
        self.refs = [Copy(next(self.clock), stock) for stock in stocks()]
        self.columns = list(self.refs)

    def check(self, required, offered, file, warnings):
        for number, (row, stock) in enumerate(zip(self.rows, stocks(), strict=True)):
            # A flush after the loss erases the version of a sold-out column. It stays sold out, with a warning.
            is_undated = self.columns[number].stock == stock == SOLD_OUT and f"row {row.pk} in" in warnings
            if not is_undated:
                required[number] = max(required[number], file[number])
            assert stock in [copy.stock for copy in offered[number] if copy.time >= required[number].time]


def play(request, kind, folder, seed, losses):
    with closing(BackupShop(request, kind, folder)) as shop:
        story = Story(shop, f"{kind} {seed}")
        for _ in range(losses):
            story.trade()
            story.recover()


@pytest.fixture(autouse=True)
def _small_batches(monkeypatch):
    """So that an interruption can fall between two rows."""
    monkeypatch.setattr(bulk, "BATCH", 2)


@pytest.mark.parametrize("kind", KINDS)
def test_no_stock_ends_older_than_its_newest_copy(request, tmp_path, kind):
    play(request, kind, tmp_path, seed=0, losses=1)


@pytest.mark.trial
@pytest.mark.parametrize("seed", range(1, 5))
@pytest.mark.parametrize("kind", KINDS)
def test_no_stock_ends_older_than_its_newest_copy_in_longer_stories(request, tmp_path, kind, seed):
    play(request, kind, tmp_path, seed, losses=5)
