"""Tests `Append`, the command behind logs. Skipped for a backend that does not say that it `supports` it."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from dref_django.backends import Backend
from dref_django.core.commands import (
    ABSENT,
    MAX_NUMBER,
    RING_SIZE,
    Append,
    Check,
    Data,
    Delete,
    Find,
    Notice,
    Patch,
    Read,
    Reply,
    Splice,
    Status,
    Write,
)

from .batches import ABORTED, op
from .contract import NOW, SECOND, Client, Contract
from .listener import Listener, replay

ROOM = 1 << 20

needs_append = pytest.mark.usefixtures("with_append")  # on the class, it would reach all tests of the suite


def page(number: int, records: bytes = b"") -> bytes:
    return number.to_bytes(8, "big") + records


class AppendContract(Contract):
    @pytest.fixture
    def with_append(self, backend: Backend) -> None:
        if not backend.supports(Append):
            pytest.skip("the backend lacks Append, so it has no logs")

    @needs_append
    def test_append_numbers_the_record_and_puts_it_first(self, client: Client, name: str) -> None:
        client(Write(name, page(41, b"old")))
        assert client(Append(name, b"\0\xff\r\n", ROOM)) == Reply(Status.APPLIED, 42, NOW + 1, None, True)
        assert client(Append(name, b"", ROOM, op(1)), now=NOW + 7) == Reply(Status.APPLIED, 43, NOW + 7, None, True)
        assert client.data(name) == page(43, b"\0\xff\r\nold")

    @needs_append
    def test_append_counts_exactly_in_all_bytes(self, client: Client, name: str) -> None:
        for number in (1, 256, 2**31, 2**32, 2**48, MAX_NUMBER - 1, MAX_NUMBER):
            client(Write(name, page(number - 1)))
            assert client(Append(name, b"x", ROOM, op(number))).data == number
            assert client(Find(name, op(number))).data == number
            assert client.data(name) == page(number, b"x")

    @needs_append
    def test_append_makes_no_entry(self, client: Client, name: str) -> None:
        append = Append(name, b"x", ROOM, op(1))
        assert client(append) == Reply(Status.OVERFLOW)
        client(Write(name, page(0), ttl=SECOND))
        assert client(append, now=NOW + SECOND) == Reply(Status.OVERFLOW, None, NOW + 1)
        client(Write(name, page(0)), now=NOW + SECOND)
        deleted = client(Delete(name), now=NOW + SECOND).version
        assert client(append, now=NOW + SECOND) == Reply(Status.OVERFLOW, None, deleted)

    @needs_append
    def test_append_fills_the_entry_to_the_last_byte(self, client: Client, name: str) -> None:
        client(Write(name, page(1, b"ab"), ttl=SECOND))
        assert client(Append(name, b"cde", 12, op(1))) == Reply(Status.OVERFLOW, page(1, b"ab"), NOW, SECOND, True)
        assert client(Find(name, op(1))).status is Status.NOT_FOUND
        assert client(Append(name, b"cd", 12, op(2))).data == 2
        assert client.data(name) == page(2, b"cdab")

    @needs_append
    def test_append_refuses_other_values(self, client: Client, name: str) -> None:
        others: list[Data] = [7, 123456789012, b"", bytes(7), page(MAX_NUMBER), page(2**63), b"\xff" * 9, b"some text"]
        for data in others:
            version = client(Write(name, data)).version
            for room in (ROOM, 0):
                assert client(Append(name, b"x", room, op(1))) == Reply(Status.WRONG_KIND, data, version, None, True)

    @needs_append
    def test_append_keeps_the_deadline(self, client: Client, name: str) -> None:
        client(Write(name, page(0), ttl=3 * SECOND))
        assert client(Append(name, b"x", ROOM, op(1)), now=NOW + SECOND).left == 2 * SECOND
        assert client.data(name, now=NOW + 3 * SECOND - 1) == page(1, b"x")
        assert client.data(name, now=NOW + 3 * SECOND) is None

    @needs_append
    def test_append_raises_the_version_when_the_clock_is_set_back(self, client: Client, name: str) -> None:
        client(Write(name, page(0)))
        assert client(Append(name, b"x", ROOM, op(1)), now=NOW - SECOND).version == NOW + 1

    @needs_append
    def test_append_remembers_the_last_idempotency_keys(self, client: Client, name: str) -> None:
        client(Write(name, page(100)))
        replies = [client(Append(name, b"x", ROOM, op(number))) for number in range(RING_SIZE + 1)]
        found = client.batch([Find(name, op(number)) for number in range(RING_SIZE + 1)])
        assert found == [Reply(Status.NOT_FOUND), *replies[1:]]

    @needs_append
    def test_append_is_applied_with_its_batch(self, client: Client, names: list[str]) -> None:
        a, b, c = names
        client.batch([Write(a, page(1)), Write(b, page(7))])
        replies = client.batch([Check(a, NOW), Append(a, b"x", ROOM, op(1)), Append(b, b"y", ROOM), Write(c, 1)])
        assert [reply.data for reply in replies] == [None, 2, 8, None]
        assert [client.data(each) for each in names] == [page(2, b"x"), page(8, b"y"), 1]

    @needs_append
    def test_append_fails_with_its_batch(self, client: Client, names: list[str]) -> None:
        a, b, _ = names
        client(Write(a, page(1)))
        full = Reply(Status.OVERFLOW, page(1), NOW, None, True)
        assert client.batch([Write(b, 1), Append(a, b"x", 8)]) == [ABORTED, full]
        assert client.batch([Append(a, b"x", ROOM, op(1)), Write(b, 1, 7)]) == [ABORTED, Reply(Status.CONFLICT)]
        assert (client.data(a), client.data(b)) == (page(1), None)
        assert client(Find(a, op(1))).status is Status.NOT_FOUND
        for other in (Append(a, b"y", ROOM), Read(a)):
            with pytest.raises(ValueError, match="in one batch"):
                client.batch([Append(a, b"x", ROOM), other])

    @needs_append
    def test_append_is_told_as_a_splice(self, client: Client, listener: Listener, name: str) -> None:
        old = page(1, b"x" * 20_000)
        client(Write(name, old, ttl=SECOND))
        listener.subscribe(name)
        client(Append(name, b"refused", 8, op(1)))
        client(Append(name, b"\0new", ROOM, op(2)))
        last = client(Append(name, b"y" * 20_000, ROOM, op(3))).version
        notices = listener.wait_for_version(name, last, base=NOW)
        assert notices[0] == Notice(name, NOW + 1, NOW, Patch.SPLICE, None, Splice(0, 8, page(2, b"\0new")), SECOND)
        assert replay(old, NOW, notices, lambda: client.data(name)) == page(3, b"y" * 20_000 + b"\0new" + old[8:])

    @needs_append
    def test_appends_at_once_get_the_numbers_of_their_places(self, backend: Backend, peer: Backend, name: str) -> None:
        def append(record: int) -> Data | None:
            return (backend, peer)[record % 2].execute([Append(name, bytes([record]), ROOM, op(record))])[0].data

        backend.execute([Write(name, page(0), ABSENT)])
        with ThreadPoolExecutor(4) as pool:
            records = dict(zip(pool.map(append, range(60)), range(60), strict=True))
        assert backend.execute([Read(name)])[0].data == page(60, bytes(records[number] for number in range(60, 0, -1)))
