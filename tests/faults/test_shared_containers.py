"""One thread goes through a list that the whole process shares, while another thread changes it."""

from collections import deque
from types import SimpleNamespace

import pytest
from django.db.backends.base.base import NO_DB_ALIAS

from dref_django import ReadWriteLock
from dref_django.backends import base
from dref_django.backends.identity import guard
from dref_django.backends.postgres import create_and_drop
from dref_django.core.process import lifecycle
from dref_django.fields.lifecycle import early_writes
from dref_django.fields.mirror.flusher import Flusher
from dref_django.locks import read_write
from dref_django.locks.leases.backlog import Backlog, Job
from dref_django.refs import declared
from dref_django.testing import isolate
from tests.support.between_calls import between_calls


class Member:
    """Stands for a backend or its monitor, and remembers whether it was shut down."""

    is_done = False

    def finish(self):
        self.is_done = True

    at_exit = close = _check_at_exit = finish


def test_health_check_and_scrape_look_at_the_flushers_while_other_checks_make_some():
    made = [Flusher("elsewhere")]
    made[0].leads = True
    made[0].has_tried = False
    with between_calls(lambda: made.append(Flusher("elsewhere"))):
        assert Flusher.is_starting("elsewhere")
        assert Flusher.lags()["elsewhere"] == 0
    made[0].leads = False


def before_a_database_is_dropped():
    connection = Member()
    connection.alias = NO_DB_ALIAS
    connection.connection = None
    create_and_drop._close_backends(connection=connection)


@pytest.mark.parametrize(
    ("module", "name", "shut_down"),
    [
        (base, "_in_process", base._at_exit),
        (guard, "_monitors", guard._at_exit),
        (create_and_drop, "_backends", before_a_database_is_dropped),
    ],
    ids=["exit", "last check for data loss", "dropped database"],
)
def test_backends_are_shut_down_while_another_thread_makes_some(monkeypatch, module, name, shut_down):
    members, made = type(getattr(module, name))(), []
    monkeypatch.setattr(module, name, members)

    def make():
        made.append(Member())
        members.add(made[-1])

    make()
    with between_calls(make):
        shut_down()
    assert made[0].is_done


def test_flush_is_recorded_while_another_thread_uses_new_backends(monkeypatch):
    monkeypatch.setattr(early_writes, "_seen", type(early_writes._seen)())
    made = []

    def use():
        made.append(Member())
        early_writes.record_rows(made[-1], ["n"])

    use()
    with between_calls(use):
        early_writes.record_flush()
    assert early_writes._names(made[0]).get("n") == early_writes.Seen.FLUSHED


def test_exit_hooks_stay_listed_while_another_thread_imports_a_module_that_adds_one(monkeypatch):
    monkeypatch.setattr(lifecycle, "_hooks", [])
    lifecycle.register(lifecycle.Stage.LIVE)
    sizes = set()
    with between_calls(lambda: sizes.add(len(lifecycle._hooks))):
        lifecycle.register(lifecycle.Stage.LOCKS)
    assert sizes == {1, 2}


def test_reader_gets_a_new_number_if_another_thread_takes_the_last_free_one(monkeypatch):
    class Contested(deque):
        def pop(self):
            self.clear()
            return super().pop()

    monkeypatch.setattr(read_write, "_free_numbers", Contested([7]))
    with isolate(), ReadWriteLock("prices").read() as held:
        assert held.remaining() > 0


def test_queued_jobs_are_listed_while_another_thread_adds_one():
    class WithoutGil(deque):
        """Another thread can run during an iteration, but not during `copy`."""

        def __iter__(self):
            for job in super().__iter__():
                yield job
                self.append(Job("later", is_retry=False))

        def copy(self):
            return deque(super().__iter__())

    job = Job("first", is_retry=False)
    assert Backlog.jobs(SimpleNamespace(_new=WithoutGil([job]), _shards={})) == [job]


def test_classes_are_listed_while_another_thread_declares_some(monkeypatch):
    monkeypatch.setattr(declared, "_classes", type(declared._classes)())
    made = []

    def declare():
        made.append(type(f"Settings{len(made)}", (), {}))
        declared.declare_class(made[-1])

    declare()
    with between_calls(declare):
        assert made[0] in declared.declared_classes().values()
