"""Forwards changes to a group of a channel layer."""

import asyncio
import hashlib
import logging
import threading
from typing import Any

from dref_django.backends import settings as conf
from dref_django.core.concurrency.backoff import RETRY
from dref_django.core.concurrency.supervisor import Supervisor
from dref_django.core.names import parsed_pattern
from dref_django.core.process import lifecycle
from dref_django.exceptions import DRefError, InvalidName, LockLost
from dref_django.locks.election import Election
from dref_django.refs import column_names
from dref_django.streams.change import Change

from .change_streams import stream_of
from .protocol.json_view import view_of

logger = logging.getLogger("dref_django")


class GroupBridge:
    """Forwards changes to refs, or to one live column, to a Channels group that your consumers already use::

        GroupBridge("shop.*", group="shop").start()

    `pattern` is a ref's name, a prefix or a live column's name, and `group` is the name of the Channels group.

    Start it in every process. One of them is elected to send the messages, and begins with the current values. If the
    channel layer can't keep up, intermediate values are skipped.

    Each message has the keys `type`, `name`, `value` (converted to JSON types), `version` and `deleted`. The default
    `type` is "dref.changed", which calls a consumer's `dref_changed` method. `layer` and `using` are the aliases of the
    channel layer and of the backend.
    """

    def __init__(
        self,
        pattern: str,
        group: str,
        *,
        type: str = "dref.changed",  # noqa: A002 - the field's name in Channels
        layer: str = "default",
        using: str = conf.DEFAULT_ALIAS,
    ) -> None:
        parsed_pattern(pattern)  # raises for one that cannot be watched
        if pattern.startswith(column_names.PREFIX) and pattern.endswith("*"):
            raise InvalidName(f"{pattern!r}: live columns cannot be watched by prefix.")
        self.pattern, self.group, self.type = pattern, group, type
        self.layer, self.using = layer, using
        # Only bridges that would send the same messages take turns.
        digest = hashlib.sha256(ascii([layer, group, type, pattern]).encode()).hexdigest()[:12]
        self._election = Election(f"dref.bridge:{layer}:{group}"[:180] + f":{digest}", using=using)

    def start(self) -> threading.Thread:
        """Starts forwarding changes to the Channels group, on a daemon thread that runs until the process exits."""
        thread = threading.Thread(target=lambda: asyncio.run(self.run()), name=f"dref-bridge-{self.group}", daemon=True)
        thread.start()
        return thread

    async def run(self) -> None:
        """Forwards changes to the Channels group, on the current event loop, until cancelled. `start` uses a thread."""
        await Supervisor(f"sending into the group {self.group!r}", self.using).arun(self._send_while_elected)

    async def _send_while_elected(self) -> None:
        while True:
            try:
                async with self._election.lead(timeout=None):
                    await self._send_all()
            except LockLost:
                logger.info("dref: another process has taken over the GroupBridge for the group %r", self.group)
            except DRefError as error:
                if lifecycle.is_exiting():  # the exit has ended the wait for the election
                    return
                logger.warning("dref: the GroupBridge for the group %r failed and will retry: %s", self.group, error)
                await asyncio.sleep(RETRY)

    async def _send_all(self) -> None:
        async with await stream_of(self.pattern, self.using, None) as stream:
            async for change in stream:
                while not await self._sent(change):  # noqa: ASYNC110 - no event signals that a layer has recovered
                    await asyncio.sleep(RETRY)

    async def _sent(self, change: Change[Any]) -> bool:
        from channels.layers import get_channel_layer

        try:
            message = {"type": self.type, "name": change.name, "value": view_of(change.value)}
        except DRefError as error:
            logger.warning("dref: a change of %r was not sent to the group %r: %s", change.name, self.group, error)
            return True
        try:
            layer = get_channel_layer(self.layer)
            await layer.group_send(self.group, {**message, "version": change.version, "deleted": change.deleted})
        except Exception:
            logger.exception("dref: the channel layer %r failed to send %r", self.layer, change.name)
            return False
        return True
