"""Records which writes of a ref were made by the refresh of a page.

A view may change a ref that its own blocks watch. If every such change caused a refresh, open pages would keep each
other busy for ever. So the versions that a refresh writes are noted beside the ref, for a short time, and pages treat
them differently (`live/sources/changed.py`). A note that is late or lost costs one more refresh.
"""

from __future__ import annotations

import hashlib
import json
import logging
from typing import Final

from dref_django.backends.recipes import Flow, new_idempotency_key
from dref_django.core.commands import Data, Read, Reply, Status, Write
from dref_django.core.names import GROUP_SEPARATOR
from dref_django.exceptions import DRefError

logger = logging.getLogger("dref_django")

KEPT: Final = 100
"""Versions in one record."""
TTL: Final = 60_000_000
"""Microseconds."""
ATTEMPTS: Final = 10


def record_of(name: str) -> str:
    """The stored name of a ref's echoes. A hash, because the ref's name may have the greatest length."""
    return "dref.echoes" + GROUP_SEPARATOR + hashlib.sha256(name.encode()).hexdigest()[:32]


def versions_in(data: Data | None) -> list[int]:
    return json.loads(data) if isinstance(data, bytes) else []


def note(name: str, version: int) -> Flow[None]:
    """Raises no `DRefError`: the change itself is made."""
    record = record_of(name)
    try:
        reply: Reply = yield Read(record)
        for _ in range(ATTEMPTS):
            data = json.dumps([*versions_in(reply.data), version][-KEPT:]).encode()
            reply = yield Write(record, data, reply.expected_version, TTL, new_idempotency_key())
            if reply.status is Status.APPLIED:
                return
    except DRefError as error:
        logger.warning("dref: a page's refresh changed %r; pages may refresh once more for that: %s", name, error)
