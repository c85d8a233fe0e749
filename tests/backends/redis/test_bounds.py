"""`AddWithin` on an entry that another program has damaged."""

import pytest

from dref_django import DRefError
from dref_django.backends.redis.keys import Keys
from dref_django.core.commands import Add, AddWithin, Write
from tests.backends.redis.conftest import command


def test_damaged_integer_raises_what_a_plain_add_raises(backend, redis_server):
    backend.execute([Write("n", 1)])
    command(redis_server, "HSET", Keys(backend.params.key_prefix, 0).entry("n"), "i", "garbage")
    with pytest.raises(DRefError) as plain:
        backend.execute([Add("n", 1)])
    with pytest.raises(DRefError) as bounded:
        backend.execute([AddWithin("n", 1, ceiling=5)])
    assert repr(bounded.value) == repr(plain.value)
