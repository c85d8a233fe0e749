"""Replies out of bytes that come in any pieces."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, TypeAlias

import pytest
from hypothesis import given
from hypothesis import strategies as st
from redis.exceptions import AuthenticationError, InvalidResponse, RedisError

from dref_django.backends.redis.connection import single_string
from dref_django.backends.redis.resp import Parser
from dref_django.core.runner import run

Said: TypeAlias = bytes | int | list["Said"] | None

single: st.SearchStrategy[Said] = st.one_of(st.binary(max_size=30), st.integers(-(2**63), 2**63 - 1), st.none())
replies: st.SearchStrategy[Said] = st.recursive(single, lambda inner: st.lists(inner, max_size=4), max_leaves=12)


def on_the_wire(said: Said) -> bytes:
    match said:
        case None:
            return b"$-1\r\n"
        case int():
            return b":%d\r\n" % said
        case list():
            return b"*%d\r\n%b" % (len(said), b"".join(map(on_the_wire, said)))
        case _:
            return b"$%d\r\n%b\r\n" % (len(said), said)


class Pieces:
    """What a socket would give, piece by piece."""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces: Iterator[bytes] = iter(pieces)

    def get(self, missing: int) -> bytes:
        assert missing > 0
        return next(self._pieces)


def every_byte(wire: bytes) -> Pieces:
    return Pieces(wire[place : place + 1] for place in range(len(wire)))


@given(st.lists(replies, max_size=6), st.data())
def test_replies_come_out_whole_however_they_were_cut(said: list[Said], data: st.DataObject) -> None:
    wire = b"".join(map(on_the_wire, said))
    cuts = sorted(data.draw(st.sets(st.integers(1, max(len(wire) - 1, 1)), max_size=8)))
    pieces = Pieces(wire[start:end] for start, end in zip([0, *cuts], [*cuts, len(wire)], strict=True))
    assert run(Parser().replies(b"", len(said)), pieces.get) == said


def test_what_came_too_early_is_kept_for_the_next_reply() -> None:
    parser = Parser()
    assert run(parser.reply(), Pieces([b":1\r\n+OK\r\n:3"]).get) == 1
    assert run(parser.reply(), Pieces([]).get) == b"OK"
    assert run(parser.reply(), every_byte(b"4\r\n").get) == 34


def test_each_reply_is_handed_over_as_soon_as_it_is_complete() -> None:
    received: list[Any] = []
    parsing = Parser().endless(received.append)
    next(parsing)
    for piece, complete in ((b":1", []), (b"\r\n:2\r\n$1\r", [1, 2]), (b"\nx\r\n", [1, 2, b"x"])):
        parsing.send(piece)
        assert received == complete


def test_text_may_look_like_a_reply() -> None:
    text = b"*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$1\r\nb\r\n"
    assert run(Parser().reply(), every_byte(on_the_wire([text])).get) == [text]


def test_complaint_of_the_server_stands_among_the_replies() -> None:
    wire = b":1\r\n-NOAUTH Authentication required.\r\n:2\r\n"
    first, complaint, last = run(Parser().replies(b"", 3), every_byte(wire).get)
    assert (first, last) == (1, 2)
    assert isinstance(complaint, AuthenticationError)


@pytest.mark.parametrize(
    "nonsense",
    [b"HTTP/1.1 400 Bad Request\r\n", b"\r\n", b"*x\r\n", b"*3\r\n$x\r\n", b":\r\n", b":1.5\r\n", b"%1\r\n", b"$\r\n"],
)
def test_what_is_no_reply_is_refused(nonsense: bytes) -> None:
    with pytest.raises(InvalidResponse, match="invalid RESP2 reply: it begins with"):
        run(Parser().reply(), every_byte(nonsense).get)
    assert issubclass(InvalidResponse, RedisError), "such an error makes the listener connect anew"


def test_arrays_without_end_are_refused_before_the_stack_is_exhausted() -> None:
    with pytest.raises(InvalidResponse, match="nested deeper than 16 levels"):
        run(Parser().reply(), Pieces([b"*1\r\n" * 100_000]).get)


@given(st.binary(max_size=40))
def test_one_text_alone_is_read_at_once(text: bytes) -> None:
    assert single_string(on_the_wire(text)) == text


@pytest.mark.parametrize(
    "wire",
    [
        b"",
        b"$",
        b"$0\r",
        b"$1\r\n",
        b"$1\r\na",
        b"$1\r\na\r",
        b"$-1\r\n",
        b"$x\r\na\r\n",
        b"$1\r\na\r\n:1\r\n",
        b":1\r\n",
    ],
)
def test_what_is_not_one_text_alone_is_left_to_the_reader(wire: bytes) -> None:
    assert single_string(wire) is None


@given(replies, st.data())
def test_one_answer_is_read_however_it_was_cut(said: Said, data: st.DataObject) -> None:
    wire = on_the_wire(said)
    cut = data.draw(st.integers(1, len(wire)))
    assert run(Parser().replies(wire[:cut], 1), Pieces([wire[cut:]]).get) == [said]


def test_more_than_was_asked_for_is_refused() -> None:
    for count, wire in ((1, b"$1\r\na\r\n:1\r\n"), (2, b":1\r\n:2\r\n:3\r\n")):
        with pytest.raises(InvalidResponse, match="more data than expected"):
            run(Parser().replies(wire, count), Pieces([]).get)


def test_broken_connection_ends_the_reading_where_it_waits() -> None:
    def get(missing: int) -> Any:
        raise ConnectionResetError

    with pytest.raises(ConnectionResetError):
        run(Parser().reply(), get)
