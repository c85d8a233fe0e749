"""`manage.py dref consume` in processes that are stopped, killed or stuck."""

import signal

import pytest

from dref_django.logs.consumers import operations
from tests.logs.conftest import filled
from tests.logs.consumers.conftest import state
from tests.support.children import Child
from tests.support.kinds import installed, make
from tests.support.patience import FOR_EVER

HOST = """
import threading
from asgiref.sync import sync_to_async
from django.core.management import call_command
from dref_django.logs.consumers import declared
from dref_django.management.dref import consume

declared.TTL, consume.EXIT_WITHIN = {ttl}, 0.1
stopping, stop = threading.Event(), consume.ConsumerWorkers.stop
consume.ConsumerWorkers.stop = lambda self: (stop(self), stopping.set())

def bill(event):
    say("began", event.value)
    if event.value == 2:
        {at_two}
    say("ended", event.value)

Log("orders", type=int).consumer("billing", backoff=0.001, tries={tries})({handler})
call_command("dref", "consume", *{arguments})
"""


def host(backend, *arguments, at_two="pass", handler="bill", ttl=FOR_EVER, tries=None):
    return Child(HOST.format(at_two=at_two, handler=handler, arguments=arguments, ttl=ttl, tries=tries), backend)


@pytest.fixture
def redis(request):
    with installed(make("redis", request)) as backend:
        yield backend


def test_sigterm_lets_the_handler_end_and_begins_no_other_event(redis, orders):
    filled(orders, [2, 3])
    with host(redis, "--grace", str(FOR_EVER), at_two="stopping.wait()") as child:
        child.hears("began")
        child.signal(signal.SIGTERM)
        assert (child.rest(), child.ends()) == ([["ended", 2]], 0)
    found = state(orders)
    assert (found.position.number, found.running, found.holder) == (1, None, None)


def test_a_handler_that_hangs_in_an_executor_does_not_keep_the_process(redis, orders):
    filled(orders, [2])
    with host(redis, "--grace", "0", at_two="threading.Event().wait()", handler="sync_to_async(bill)") as child:
        child.hears("began")
        child.signal(signal.SIGTERM)
        assert child.ends() == 1
    assert state(orders).lag == 1


@pytest.mark.trial
def test_an_event_that_has_killed_its_host_is_set_aside_by_the_next(served_backend, orders):
    filled(orders, [1, 2, 3])
    with host(served_backend, at_two="import os; os.kill(os.getpid(), 9)", ttl=3) as killed:
        assert killed.ends() == -signal.SIGKILL
    with host(served_backend, "--drain", tries=1) as child:
        assert (child.rest(), child.ends()) == ([["began", 3], ["ended", 3]], 0)
    assert [each.event.value for each in operations.set_aside(orders, "billing")] == [2]
