"""Refs, counters, flags and their transactions."""

import asyncio

import pytest
from django.db.transaction import atomic

from dref_django import Counter, DRef, Flag, Log, transaction
from dref_django.core.commands import Read, Write
from dref_django.refs.ref import QUEUE_AFTER
from tests.faults.sweep.exceptions import IN_PART, ON_COMMIT
from tests.faults.sweep.states import flag_state, prepare_flag, ref_state
from tests.fields.shop.models import Author
from tests.support.patience import FOR_EVER, PATIENCE

CHANGES = {
    "set": (6,),
    "compare_and_set": (5, 6),
    "get_and_set": (6,),
    "update": (lambda number: number + 1,),
    "get_and_update": (lambda number: number + 1,),
    "modify": (lambda number: ("result", number + 1),),
    "delete": (),
}


def contend(backend, ref):
    """Sets the ref, and lets another writer win until the operation has to queue for its lock."""
    ref.set(5)
    conflicts = list(range(QUEUE_AFTER + 1))

    def write_first(commands):
        if conflicts and any(isinstance(command, Write) for command in commands):
            conflicts.pop()
            (stored,) = backend.send([Read(ref.name)], None, PATIENCE)
            backend.send([Write(ref.name, stored.data)], None, PATIENCE)

    backend.before_request = write_first
    return conflicts


@pytest.mark.parametrize("history", [0, 10])
@pytest.mark.parametrize("method", CHANGES)
def test_change(sweep, call, method, history):
    ref = DRef("a", 0, history=history)
    sweep(lambda: call(ref, method, *CHANGES[method]), ref_state(ref), lambda: ref.set(5))


def test_set_if_absent(sweep, call):
    ref = DRef("a", 0)
    sweep(lambda: call(ref, "set_if_absent", 6), ref.get)


def test_expire(sweep, call):
    ref = DRef("a", 0)
    sweep(
        lambda: call(ref, "expire", FOR_EVER),
        lambda: sweep.backend.execute([Read("a")])[0].left is None,
        lambda: ref.set(5),
    )


@pytest.mark.parametrize("method", ["get", "version", "history"])
def test_read(sweep, call, method):
    ref = DRef("a", 0, history=10)
    sweep(lambda: bool(call(ref, method)), prepare=lambda: ref.set(5))


@pytest.mark.parametrize("method", ["set", "compare_and_set", "update"])
def test_contended_change(sweep, call, method):
    ref = DRef("a", 0, history=10)
    sweep(lambda: call(ref, method, *CHANGES[method]), ref_state(ref), lambda: contend(sweep.backend, ref))


def test_update_whose_function_fails_in_the_queue(sweep, call):
    ref = DRef("a", 0)
    conflicts = []

    def prepare():
        nonlocal conflicts
        conflicts = contend(sweep.backend, ref)

    sweep(lambda: call(ref, "update", lambda number: number + 1 if conflicts else sweep.fail()), ref.get, prepare)


@pytest.mark.parametrize("history", [0, 10])
@pytest.mark.parametrize("options", [{}, {"ceiling": 9}, {"ceiling": 5}, {"ceiling": 9, "ttl": FOR_EVER}], ids=str)
def test_increment(sweep, call, options, history):
    counter = Counter("a", history=history)
    sweep(lambda: call(counter, "increment", **options), ref_state(counter), lambda: counter.set(5))


def test_decrement(sweep, call):
    counter = Counter("a", default=5)
    sweep(lambda: call(counter, "decrement", floor=0), counter.get)


def test_flush(sweep, call):
    counter = Counter("a", flush_interval=FOR_EVER)
    sweep(lambda: call(counter, "flush"), counter.get, counter.increment)


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("history", [0, 10])
def test_edit(sweep, within, history, fails):
    ref = DRef("a", 0, history=history)

    def change(draft):
        draft.value += 1
        if fails:
            sweep.fail()

    edit = ref.aedit if within.is_async else ref.edit
    sweep(lambda: within(edit(), change), ref_state(ref))


@pytest.mark.parametrize("method", ["set", "toggle", "delete"])
def test_flag_with_a_rollout(sweep, call, method):
    flag = Flag("sale")
    arguments = [True] if method == "set" else []
    sweep(lambda: call(flag, method, *arguments), flag_state(flag), lambda: prepare_flag(flag, 10, False))


@pytest.mark.parametrize(("percent", "value", "allowed"), [(None, None, None), (10, None, None), (10, False, IN_PART)])
def test_roll_out(sweep, call, percent, value, allowed):
    flag = Flag("sale")
    sweep(
        lambda: call(flag, "roll_out", percent=50),
        flag_state(flag),
        lambda: prepare_flag(flag, percent, value),
        allowed=allowed,
    )


def test_roll_out_in_a_transaction(sweep):
    flag = Flag("sale")
    roll_out = transaction(lambda: flag.roll_out(percent=50))
    sweep(roll_out, flag.state, lambda: prepare_flag(flag, 10, False))


class Sale:
    """A transaction of two refs, which may end with another step."""

    def __init__(self, last_step=lambda: None):
        self.stock = DRef("stock", 5)
        self.sold = Counter("sold", history=10)
        self.last_step = last_step

    @transaction
    def make(self):
        self.stock.set(self.stock.get() - 1)
        self.sold.increment()
        self.last_step()

    @transaction
    async def amake(self):
        await self.stock.aset(await self.stock.aget() - 1)
        await self.sold.aincrement()
        self.last_step()

    def state(self):
        return self.stock.get(), self.sold.get(), len(self.sold.history())


def test_transaction(sweep, call):
    sale = Sale()
    sweep(lambda: call(sale, "make"), sale.state)


def test_contended_transaction(sweep, call):
    sale = Sale()
    sweep(lambda: call(sale, "make"), sale.state, lambda: contend(sweep.backend, sale.stock))


def test_transaction_that_fails(sweep, call):
    sale = Sale(sweep.fail)
    sweep(lambda: call(sale, "make"), sale.state)


def test_transaction_block(sweep):
    sale = Sale()

    async def make():
        async with transaction():
            await sale.amake()

    sweep(lambda: asyncio.run(make()), sale.state)


def test_on_commit_in_a_transaction(sweep, call):
    mails = Counter("mails")
    sale = Sale(lambda: mails.on_commit().increment())
    sweep(lambda: call(sale, "make"), lambda: (sale.state(), mails.get()), allowed=ON_COMMIT)


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("robust", [False, True])
def test_on_commit_in_atomic(sweep, robust):
    counter = Counter("authors")
    log = Log("events")

    @atomic
    def register():
        Author.objects.create()
        counter.on_commit(robust=robust).increment()
        log.on_commit(robust=robust).append("registered")

    sweep(
        register,
        lambda: (Author.objects.count(), counter.get(), len(log.read())),
        lambda: Author.objects.all().delete(),
        allowed=ON_COMMIT,
    )
