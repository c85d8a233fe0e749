"""A codec whose `encode` returns a string is named as the cause wherever it cannot work."""

import json
from dataclasses import replace

import pytest

from dref_django import DRef, InvalidValue, Log
from dref_django.backends import Params
from dref_django.backends.redis.backend import RedisBackend
from dref_django.core.commands import Write
from dref_django.testing import isolate
from tests.support.kinds import installed, make
from tests.support.patience import PATIENCE

CODEC = f"{__name__}.Text"
MESSAGE = r"banner: the codec's encode\(\) must return bytes"


class Text:
    name = "text"
    encode = staticmethod(json.dumps)
    decode = staticmethod(json.loads)


@pytest.mark.parametrize("kind", ["redis", "postgres", "raft"])
def test_write_is_rejected(kind, request, call):
    with installed(make(kind, request)):
        banner = DRef("banner", "", codec=CODEC)
        with pytest.raises(InvalidValue, match=MESSAGE):
            call(banner, "set", "Sale")
        assert banner.get() == ""


def test_event_is_rejected():
    with isolate(), pytest.raises(InvalidValue, match=MESSAGE):
        Log("banner", codec=CODEC).append(7)


def test_memory_stores_the_string():
    with isolate():
        banner = DRef("banner", "", codec=CODEC)
        banner.set("Sale")
        assert banner.get() == "Sale"


def test_custom_backend_gets_the_string(redis_server):
    def encoded(command):
        if isinstance(command, Write):
            return replace(command, data=command.data.encode())
        return command

    class Encoding(RedisBackend):
        def send(self, commands, now, timeout):
            return super().send([encoded(command) for command in commands], now, timeout)

    with installed(Encoding(Params(key_prefix="test-text", timeout=PATIENCE, options={"URL": redis_server.url}))):
        banner = DRef("banner", "", codec=CODEC)
        banner.set("Sale")
        assert banner.get() == "Sale"
