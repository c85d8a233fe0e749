"""A process that cannot start its background loop still finds the primary, and subscribes to the Sentinels later."""

import pytest

from tests.backends.redis.sentinels import ask
from tests.support.children import Child
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import RedisSentinel, RedisServer

PROGRAM = """
import contextlib, os, resource
from tests.support.processes import no_threads

@contextlib.contextmanager
def two_descriptors():  # enough for a connection, but an event loop needs three
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
    taken = []
    with contextlib.suppress(OSError):
        while True:
            taken.append(os.open(os.devnull, os.O_RDONLY))
    os.close(taken.pop())
    os.close(taken.pop())
    yield
    for descriptor in taken:
        os.close(descriptor)

counter = Counter("n")
with {shortage}():
    try:
        say("value", counter.increment())
    except OSError as error:
        say("value", str(error))
for _ in orders():
    say("value", counter.get())
"""


@pytest.mark.trial
@pytest.mark.parametrize("shortage", ["two_descriptors", "no_threads"])
def test_call_works_during_a_shortage_and_a_later_one_subscribes(make_backend, shortage):
    with RedisServer(appendonly=False) as primary, RedisSentinel(shop=primary) as sentinel:
        backend = make_backend(URL="redis://shop/0", SENTINELS=[sentinel.address])
        with Child(PROGRAM.format(shortage=shortage), backend) as child:

            def subscribes_after_a_call():
                child.tell("read")
                child.hears("value")
                return ask(sentinel, "CLIENT", "LIST", "TYPE", "pubsub")

            assert child.hears("value") == [1]
            wait_until(subscribes_after_a_call, "the subscription", PATIENCE)
