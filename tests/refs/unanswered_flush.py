"""A child process that buffers two parts of counters. Its server applies each request, but every reply is lost."""

from dref_django import Counter
from dref_django.backends import get_backend
from dref_django.backends.retry import ReplyLost
from dref_django.refs.flush_parts import PART_SIZE
from dref_django.refs.ref import values_of
from dref_django.refs.write_behind import write_behind
from tests.backends.deadlines import two_attempts
from tests.support.children import orders, say
from tests.support.patience import FOR_EVER

NAMES = [f"views:{number}" for number in range(2 * PART_SIZE)]


def stored_parts():
    return sum(values_of([Counter(name) for name in NAMES])) / PART_SIZE


def main():
    backend = get_backend()
    send = backend.send

    # Behind a silent proxy, a timeout would decide whether a request arrives.
    def lose_reply(*arguments):
        send(*arguments)
        raise ReplyLost

    for name in NAMES:
        Counter(name, flush_interval=FOR_EVER).increment()
    backend.send = lose_reply
    two_attempts().start()
    write_behind.flush(backend)
    say("flushed")
    next(orders())
