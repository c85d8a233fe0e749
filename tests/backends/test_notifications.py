"""Programs in other languages send notifications too. Each is read, or raises an error that the listener catches."""

from base64 import b64encode
from contextlib import suppress

import msgpack
from hypothesis import given

from dref_django.backends.postgres.channels import parse
from dref_django.backends.redis.listener import UNREADABLE, decode_notice
from dref_django.core.commands import Notice, Patch
from tests.support.near_valid import altered_bytes, altered_data, altered_text, many_examples

ITEMS = [[-5], ["a", 2, 1, 0, b"new", 60], ["a", 3, 2, 1, [0, 1, b"f"], None], ["a", 4, 3, 3, None, None], []]


def payload_of(items):
    return b64encode(msgpack.packb(items, unicode_errors="surrogateescape")).decode()


def is_well_formed(notice):
    return all(map(isinstance, (notice.name, notice.version, notice.base, notice.patch), (str, int, int, Patch)))


@many_examples
@given(altered_bytes(b"i 2 1 -\n5", b"b 2 1 60\nnew", b"s 2 1 - 0 1\nf", b"d 2 1 -\n", b"h 2 1 -\n"))
def test_any_redis_notification_is_read_or_rejected(payload):
    with suppress(*UNREADABLE):
        assert is_well_formed(decode_notice("a", payload))


@many_examples
@given(altered_data(ITEMS).map(payload_of) | altered_text(payload_of(ITEMS), "node/1 lock"))
def test_any_postgres_notification_is_read_or_rejected(payload):
    with suppress(ValueError):
        assert all(is_well_formed(item) for item in parse(payload) if isinstance(item, Notice))
