"""Describes a waiter in its owner id, which is all that a lease's queue stores about it.

So showing who waits costs no request, and leaves nothing behind when the wait ends. A caller takes such an id only
after it has found the lock taken. Backends and other releases treat it like any other id.
"""

import functools
import json
import re
from typing import Any, Final
from urllib.parse import quote, unquote

from .holder import UNKNOWN, holder_json

MAX_FIELD: Final = 255
"""The most bytes of one field. An id must fit into a PostgreSQL notification, together with the lease's name."""

_FIELDS: Final = ("host", "pid", "thread", "function", "file", "line", "mode")
_ID: Final = re.compile(
    r"[^+]*\+(?P<since>\d{1,17})\+(?P<host>[^+]*)\+(?P<pid>\d{0,10})\+(?P<thread>[^+]*)"
    r"\+(?P<function>[^+]*)\+(?P<file>[^+]*)\+(?P<line>\d{0,10})\+(?P<mode>[^+]*)"
)


def waiter_id(owner: str, meta: str, now: int) -> str:
    """Returns `owner`, extended by the start of the wait (`now`, in microseconds) and by the details in `meta`."""
    return f"{owner}+{now}+{_encode(meta or holder_json(UNKNOWN, 0))}"


@functools.lru_cache(256)
def _encode(meta: str) -> str:
    details = json.loads(meta)
    fields = [str(details.get(name) or "").encode(errors="replace")[-MAX_FIELD:] for name in _FIELDS]
    # Backends split an id at "/", and a notification at the first space.
    return "+".join(quote(field, safe="") for field in fields)


def details_of(owner: str) -> dict[str, Any]:
    """Returns `since` and the details that `waiter_id` has put into an id, or {} for any other id."""
    match = _ID.fullmatch(owner.rpartition("/")[2])
    if match is None:
        return {}
    details: dict[str, Any] = {name: unquote(text) for name, text in match.groupdict().items() if text}
    for name in details.keys() & {"since", "pid", "line"}:
        details[name] = int(details[name])
    return details
