"""Questions survive the way to a node, and nothing else is taken for one."""

import msgpack
import pytest

from dref_django.backends.raft.node.relay import Relay, unpack_answer
from dref_django.backends.raft.requests import Answer, Ask, BatchRequest, Question, pack_question, unpack_question

COMMANDS = b"\x90"
QUESTIONS = [
    Question(Ask.BATCH, BatchRequest(300, 70_000, 69_999, "dref", COMMANDS)),
    Question(Ask.BATCH, BatchRequest(300, 70_000, 1, "other", COMMANDS, 5)),
    Question(Ask.QUERY, ("dref", None, COMMANDS, 7)),
    Question(Ask.QUERY, ("", 5, COMMANDS, 0)),
    Question(Ask.OPEN),
    Question(Ask.SUBSCRIBE, (1, "dref", "", ("a", "b"), ())),
]


@pytest.mark.parametrize("question", QUESTIONS, ids=lambda question: question.ask.name)
def test_comes_back_as_it_was(question: Question) -> None:
    assert unpack_question(pack_question(12, question)) == (12, question)


def test_what_a_later_release_asks_and_answers_is_told_from_nonsense() -> None:
    assert unpack_question(msgpack.packb([1, 99, "new"])) == (1, Question(Ask.UNKNOWN, ("new",)))
    assert Answer(99) is Answer.REFUSED


@pytest.mark.parametrize(
    "nonsense",
    [
        [],
        [1],
        ["1", "one"],
        [1, Ask.BATCH],
        [1, Ask.BATCH, 1, 2, "floor", "dref", COMMANDS, None],
        [1, Ask.BATCH, 1, 2, 0, 5, COMMANDS, None],
        [1, Ask.BATCH, 1, 2, 0, "dref", COMMANDS, "now"],
        [1, Ask.BATCH, 1, 2, 0, "dref", COMMANDS, 5, 5],
        [1, Ask.QUERY, "dref", None],
        [1, Ask.QUERY, 5, None, COMMANDS, 0],
        [1, Ask.QUERY, "dref", None, COMMANDS],
        [1, Ask.QUERY, "dref", None, COMMANDS, "term"],
        [1, Ask.CLOSE, 1.5],
    ],
    ids=repr,
)
def test_anything_else_is_a_value_error(nonsense: object) -> None:
    with pytest.raises(ValueError):  # noqa: PT011 -- whatever it says
        unpack_question(msgpack.packb(nonsense))


def test_answers_find_their_questions() -> None:
    sent: list[bytes] = []

    def send(leader: str, frame: bytes) -> bool:
        sent.append(frame)
        return True

    relay = Relay(send)
    heard: list[tuple[str, bytes]] = []
    for name in ("first", "second"):
        relay.ask("leader", Question(Ask.OPEN), lambda answer, body, name=name: heard.append((name, body)))  # type: ignore[misc]
    numbers = [unpack_question(frame)[0] for frame in sent]
    for number in (numbers[1], numbers[1], max(numbers) + 1, numbers[0]):
        relay.answer(*unpack_answer(msgpack.packb((number, Answer.DONE, b"%d" % number))))
    assert heard == [("second", b"%d" % numbers[1]), ("first", b"%d" % numbers[0])]
