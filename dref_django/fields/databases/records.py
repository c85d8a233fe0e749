"""The JSON records that ref fields keep about themselves in the backend; docs/internals/format.md describes them."""

import json
from collections.abc import Callable
from typing import Any, Final

from dref_django.backends.base import Backend
from dref_django.backends.idempotency import new_idempotency_key
from dref_django.core.commands import Read, Reply, Status, Write
from dref_django.core.names import GROUP_SEPARATOR
from dref_django.core.reserved import FIELDS
from dref_django.exceptions import Conflict

RECORDS: Final = FIELDS + GROUP_SEPARATOR
TRIES: Final = 100


class JsonRecord:
    """A JSON value in the backend. It is not a `DRef`, whose use would start `on_change` callbacks in `migrate`."""

    def __init__(self, backend: Backend, name: str, empty: Callable[[], Any]) -> None:
        self._backend = backend
        self._name = RECORDS + name
        self._empty = empty

    def get(self, timeout: float | None = None) -> Any:
        return self._value(*self._backend.execute([Read(self._name)], timeout=timeout))

    def update(self, function: Callable[[Any], Any]) -> Any:
        (reply,) = self._backend.execute([Read(self._name)])
        for _ in range(TRIES):
            value = function(self._value(reply))
            write = Write(self._name, json.dumps(value).encode(), reply.expected_version, op=new_idempotency_key())
            (reply,) = self._backend.execute([write])
            if reply.status is Status.APPLIED:
                return value
        raise Conflict(f"{self._name!r} keeps changing; it was not written")

    def _value(self, reply: Reply) -> Any:
        return json.loads(reply.data) if isinstance(reply.data, bytes) else self._empty()
