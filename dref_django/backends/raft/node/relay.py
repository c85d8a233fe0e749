"""Relays questions of a follower's clients to the leader, and the answers back.

    follower -> leader: [number, ask, ...]         leader -> follower: [number, answer, body]

An answer returns only over the connection that carried the question. So it never reaches a restarted node, whose
numbers start again. Frames in flight may be lost: if no answer arrives within `PATIENCE`, or the leader changes, the
relay answers with LOST and the client retries.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import msgpack

from dref_django.backends.raft.encoding import (
    MAX_BATCH,
    WireError,
    decode_commands,
    decode_replies,
    encode_commands,
    encode_replies,
)
from dref_django.backends.raft.requests import Answer, Answered, Question, pack_question
from dref_django.core.commands import Read, Status

from .state_machine import StateMachine

PATIENCE: Final = 1.0
"""Seconds to wait for the leader's answer."""
MAX_RELAYED: Final = 10_000
LARGE: Final = 1024
"""The leader does not send a value of at least this many bytes to a follower that already has it."""


class Relay:
    def __init__(self, send: Callable[[str, bytes], bool]) -> None:
        self._send = send  # to a node; False: certainly not sent
        self._numbers = 0
        self._asked: dict[int, tuple[float, Answered]] = {}

    def ask(self, leader: str, question: Question, answered: Answered) -> None:
        self._numbers += 1
        number = self._numbers
        if len(self._asked) >= MAX_RELAYED or not self._send(leader, pack_question(number, question)):
            answered(Answer.LATER, b"")
        else:
            self._asked[number] = time.monotonic(), answered

    def receive_answer(self, frame: bytes) -> None:
        """Raises ValueError if the bytes are not a valid answer."""
        try:
            number, answer, body = msgpack.unpackb(frame)
            answer = Answer(answer)
        except (TypeError, msgpack.UnpackException) as error:
            raise ValueError(f"invalid answer: {error}") from error
        if (asked := self._asked.pop(number, None)) is not None:
            asked[1](answer, body)

    def lose(self) -> None:
        """Answers all open questions with LOST. Called when the leader changes."""
        asked, self._asked = self._asked, {}
        for _, answered in asked.values():
            answered(Answer.LOST, b"")

    def tick(self) -> None:
        late = time.monotonic() - PATIENCE
        while self._asked and self._asked[number := next(iter(self._asked))][0] < late:
            self._asked.pop(number)[1](Answer.LOST, b"")


def conditional(machine: StateMachine, space: str, encoded: bytes, answered: Answered) -> tuple[bytes, Answered]:
    """Turns the read of one large value into a conditional one, like If-None-Match in HTTP. Leaves other queries alone.

    The follower names the version that it has. If the leader confirms it, the client gets the follower's bytes. Only
    the leader decides which version is current, so the read stays linearizable.
    """
    try:
        commands = decode_commands(encoded)
    except WireError:
        return encoded, answered  # the leader explains why it refuses them
    if len(commands) != 1 or not isinstance(read := commands[0], Read) or read.known is not None:
        return encoded, answered
    (own,) = machine.query(space, commands, machine.now)
    if not isinstance(own.data, bytes) or not LARGE <= len(own.data) < MAX_BATCH:
        return encoded, answered

    def complete(answer: Answer, body: bytes) -> None:
        if answer is Answer.DONE:
            with suppress(ValueError):  # the client reports a damaged answer
                (reply,) = decode_replies(body)
                if reply.status is Status.UNCHANGED:
                    body = encode_replies([reply._replace(status=Status.APPLIED, data=own.data)])
        answered(answer, body)

    return encode_commands([Read(read.name, own.version)]), complete
