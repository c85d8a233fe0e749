"""A log handler that blocks costs no lock. These run in a child, because a test run calls its handlers at once."""

import textwrap

import pytest

from tests.support.children import Child
from tests.support.kinds import installed, make

BLOCKED = """
import logging, threading
from dref_django.backends import get_backend
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

logger = logging.getLogger("dref_django")
is_blocked, go_on, messages = threading.Event(), threading.Event(), []

class Blocking(logging.Handler):
    def emit(self, record):
        is_blocked.set()
        go_on.wait()
        messages.append(record.getMessage())

def block_handlers():
    logger.addHandler(Blocking(logging.WARNING))
"""


@pytest.fixture
def run(request):
    def run(program, kind="memory"):
        with installed(make(kind, request)) as backend, Child(BLOCKED + textwrap.dedent(program), backend) as child:
            assert child.ends() == 0
            return child.rest()

    return run


def test_leases_are_renewed_and_the_records_arrive_in_order(run):
    run("""
        block_handlers()
        held = lock("payout", ttl=FOR_EVER).acquire()
        for number in range(20):
            lock(f"dropped-{number}", ttl=FOR_EVER).acquire()  # the renewal thread releases it, with a warning
            with lock(f"dropped-{number}", timeout=PATIENCE / 4):
                assert is_blocked.wait(PATIENCE)
        deadline = held.deadline()
        get_backend().on_doubt()  # renews now
        wait_until(lambda: held.deadline() > deadline, "a renewal", PATIENCE)
        assert [each.name for each in threading.enumerate()].count("dref-log") == 1
        go_on.set()
        wait_until(lambda: len(messages) == 20, "the records", PATIENCE)
        assert all(f"dropped-{number}'" in message for number, message in enumerate(messages))
    """)


def test_raft_node_serves_while_its_record_waits(run, tmp_path):
    run(f"""
        from django.test import override_settings
        from dref_django.backends.raft.client import attachment
        raft = {{"BACKEND": "raft", "TIMEOUT": PATIENCE / 4, "OPTIONS": {{"DATA_DIR": {str(tmp_path)!r}}}}}
        with override_settings(DREF_BACKEND=raft):
            Counter("visits").increment()
            block_handlers()
            (node,) = attachment._attachments.values()
            node._loop.call_soon_threadsafe(logger.warning, "news")
            assert is_blocked.wait(PATIENCE)
            with lock("payout"):
                go_on.set()
    """)


def test_backlog_is_bounded_and_the_loss_is_logged(run):
    run("""
        from dref_django.core.errors.log_backlog import MOST_WAITING, logging_in_background
        block_handlers()
        with logging_in_background():
            logger.warning("first")
            assert is_blocked.wait(PATIENCE)
            for _ in range(MOST_WAITING + 7):
                logger.warning("news")
        go_on.set()
        wait_until(lambda: len(messages) == MOST_WAITING + 2, "the records", PATIENCE)
        assert "7 log records were dropped" in messages[-1]
    """)


@pytest.mark.parametrize("answers", [True, False])
def test_exit_waits_for_a_handler_but_not_forever(run, answers):
    said = run(f"""
        from dref_django.core.errors import log_backlog
        from dref_django.core.process import lifecycle
        log_backlog.EXIT_TIMEOUT = PATIENCE if {answers} else 0.01
        block_handlers()
        with log_backlog.logging_in_background():
            logger.warning("news")
        assert is_blocked.wait(PATIENCE)
        if {answers}:
            lifecycle.register(lifecycle.Stage.LOCKS, at_exit=go_on.set)
        lifecycle.end_process()
        say(*messages)
        go_on.set()
    """)
    assert said == [["news"] if answers else []]


def test_record_is_handled_at_once_if_no_thread_can_start(run):
    run("""
        from dref_django.core.errors.log_backlog import logging_in_background
        from tests.support.processes import no_threads
        block_handlers()
        go_on.set()
        with no_threads(), logging_in_background():
            logger.warning("news")
        assert "news" in messages
    """)
