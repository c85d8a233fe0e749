"""The requests that an operation of the Redis backend yields, and that the backend carries out."""

from __future__ import annotations

import math
from collections.abc import Callable, Generator
from typing import Any, NamedTuple, TypeAlias, TypeVar

from .connection import Address


class Exchange(NamedTuple):
    """A request to send packed commands to a node. Its result is a list of `replies` answers, including errors."""

    address: Address
    payload: bytes
    replies: int
    is_step: bool = False
    """One of any number of steps of a long read: the time limit begins anew after it."""
    seconds: float = math.inf
    """A shorter time limit, for a node that the operation can do without."""


T = TypeVar("T")
Request: TypeAlias = Exchange | Callable[[], None]
"""An exchange, or a function to call that may block."""
Operation: TypeAlias = Generator[Request, Any, T]


def parse_info(text: bytes) -> dict[str, str]:
    """The fields of an answer to INFO or CLUSTER INFO."""
    pairs = (line.partition(":") for line in text.decode(errors="replace").splitlines())
    return {name: value for name, separator, value in pairs if separator}
