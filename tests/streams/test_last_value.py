"""The last value of each name arrives, and whatever was left out before it is marked as a gap."""

import threading
from collections.abc import Iterator
from itertools import islice

import pytest

from dref_django import DRef, watch
from dref_django.core import event_loop
from dref_django.streams import recent_reads
from dref_django.streams.buffer import Buffer
from dref_django.streams.change import RawChange
from dref_django.testing import ManualClock, isolate
from tests.support.forked import run
from tests.support.patience import PATIENCE


@pytest.fixture(autouse=True)
def clock() -> Iterator[ManualClock]:
    clock = ManualClock()
    with isolate(clock=clock):
        yield clock


def test_value_that_the_back_end_has_forgotten_arrives_as_deleted(clock: ManualClock) -> None:
    ref = DRef("mood", "default")
    ref.set("old", ttl=60)
    with ref.changes(timeout=PATIENCE) as changes:
        before = next(changes)
        clock.advance(7200)
        after = next(changes)
        assert after.deleted
        assert after.version > before.version
        ref.set("new")
        assert next(changes).value == "new"


@pytest.mark.parametrize(
    ("pushed", "expected"),
    [("abb", "a0 b1 b2"), ("abbb", "a0 b2! b3"), ("aba", "b1 a2!"), ("aabc", "a1! b2 c3"), ("abbabb", "a3! b4! b5")],
)
def test_full_buffer_keeps_the_last_change_of_each_name(pushed: str, expected: str) -> None:
    """A letter is a name, the number its version, and "!" a gap."""
    buffer = Buffer(True, 2, lambda: None)
    for version, name in enumerate(pushed):
        buffer.push(RawChange(name, version, 0, 1, False, False, ""))
    assert [f"{raw.name}{raw.version}{'!' * raw.gap}" for raw in iter(buffer.pop, None)] == expected.split()


def test_snapshot_may_be_larger_than_the_buffer() -> None:
    for number in range(5):
        DRef(f"shop.{number}", 0).set(number)
    with watch("shop.*", every=True, buffer=2, timeout=PATIENCE) as changes:
        assert {change.value for change in islice(changes, 5)} == set(range(5))


def test_changes_before_the_first_read_of_a_name_are_a_gap() -> None:
    ref, written = DRef("shop.again", 0), threading.Event()
    ref.set(9)
    ref.delete()
    with watch("shop.*", every=True, timeout=PATIENCE) as changes:
        event_loop.get_loop().call_soon_threadsafe(written.wait, PATIENCE)
        ref.set(1)
        ref.set(2)
        written.set()
        change = next(changes)
    assert (change.value, change.gap) == (2, True)


FORK_WITH_A_WAITING_CHANGE = """
import os, queue, threading, warnings, django
django.setup()
from dref_django import DRef, start
warnings.simplefilter("ignore", DeprecationWarning)
ref, seen, parent = DRef("n", 0), queue.SimpleQueue(), os.getpid()
def callback(change):
    seen.put(change.value)
    if os.getpid() == parent:
        threading.Event().wait()
ref.get()
ref.on_change(callback)
ref.set(1)
seen.get(timeout=60)
with ref.changes() as changes:
    ref.set(2)
    next(change for change in changes if change.value == 2)
if os.fork():
    os.wait()
else:
    start()
    ref.set(3)
    print(seen.get(timeout=60), flush=True)
os._exit(0)
"""


def test_callback_works_in_a_child_that_was_forked_while_a_change_waited() -> None:
    done = run(FORK_WITH_A_WAITING_CHANGE)
    assert done.stdout == "3\n", done.stderr


FORK_AFTER_A_CHANGE = """
import os, queue, warnings, django
django.setup()
from dref_django import DRef, backends, start
from dref_django.streams.callbacks import call_back
from tests.support.scripted import settle
warnings.simplefilter("ignore", DeprecationWarning)
def drained():
    settle()
    done = queue.SimpleQueue()
    call_back(lambda: done.put(None))
    done.get(timeout=60)
backends.get_backend().survives_fork = True
ref, seen = DRef("n", 0), []
ref.get()
ref.on_change(lambda change: seen.append(change.value)).started.result(60)
ref.set(1)
drained()
if os.fork():
    os.wait()
else:
    start()
    with ref.changes() as changes:
        drained()
        print(next(changes).value, seen, flush=True)
os._exit(0)
"""


def test_forked_child_does_not_repeat_a_change_that_its_parent_has_handled():
    done = run(FORK_AFTER_A_CHANGE)
    assert done.stdout == "1 [1]\n", done.stderr


def test_names_that_were_written_are_not_remembered_without_bound():
    names = recent_reads.RecentNames()
    read = names.begin_read()
    for number in range(recent_reads.MAX_NAMES + 1):
        assert not names.outdates("another", read)
        names.note(str(number))
    assert names.outdates("another", read)
