"""The memory backend behind a simulated network, which delays, repeats and loses messages."""

import asyncio
import itertools
import secrets

from dref_django.backends.base import Params, hand_over
from dref_django.backends.memory import MemoryBackend, MemoryFeed
from dref_django.backends.retry import NotSent
from dref_django.core.commands import Add, Read


class RemoteBackend(MemoryBackend):
    is_down = is_cut = False
    reply_delay = 0
    notice_delays = itertools.repeat([0])  # for each notification; with two delays, it arrives twice

    def __init__(self):
        super().__init__(Params(heartbeat=3600))  # a heartbeat would hide lost changes

    def feed(self, sink):
        self.listener = RemoteFeed(self, sink)
        return self.listener

    def send(self, commands, now, timeout):
        if self.is_down:
            raise NotSent from ConnectionRefusedError("simulated")
        return super().send(commands, now, timeout)

    async def asend(self, commands, now, timeout):
        await asyncio.sleep(0)
        replies = self.send(commands, now, timeout)
        await asyncio.sleep(self.reply_delay)
        return replies

    def stored(self, name):
        return super().send([Read(name)], None, 1)[0].data or 0

    def increment_elsewhere(self, name):
        super().send([Add(name, 1, 0, secrets.token_bytes(8))], None, 1)


class RemoteFeed(MemoryFeed):
    async def subscribe(self, names, prefixes):
        await asyncio.sleep(0)
        await super().subscribe(names, prefixes)
        await asyncio.sleep(self._backend.reply_delay)

    def publish(self, events):
        notices = [event for event in events if self._watches(event.name)]
        if notices and not self._backend.is_cut:
            for delay in next(self._backend.notice_delays):
                later = [self._loop.call_later, delay] if delay else []
                self._loop.call_soon_threadsafe(*later, hand_over, self._sink, notices)
