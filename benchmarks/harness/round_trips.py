"""Counts sequential round trips in the log of `delay_proxy`.

A count follows from the order of the messages, so it leaves out the time that clients and servers compute or sleep.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple


class Message(NamedTuple):
    """Bytes that have passed a proxy. The times are those of `time.monotonic()`."""

    sent: float
    delivered: float
    is_request: bool


def logged(log: Path) -> list[Message]:
    lines = log.read_text(encoding="ascii").split("\n")[:-1]  # a proxy may be writing the last one
    return [
        Message(float(sent), float(delivered), kind == "request") for sent, delivered, kind in map(str.split, lines)
    ]


def sequential(messages: Iterable[Message], began: float, ended: float) -> int:
    """The round trips of the longest chain of requests and replies, each sent after the previous one was delivered.

    Requests that travel together count once. A reply may go to another client, as a notification does.
    """
    trips = 0
    reached = began
    awaits_reply = False
    for message in sorted(messages, key=lambda message: message.delivered):
        if message.is_request == awaits_reply or message.sent < reached or message.delivered > ended:
            continue
        reached = message.delivered
        awaits_reply = message.is_request
        if not message.is_request:
            trips += 1
    return trips
