"""The client in a process: what it asks, how often, and how it tells the outcome; against a node that is scripted."""

import asyncio
import gc
import threading
import time
import weakref
from collections.abc import Iterator
from unittest.mock import patch

import msgpack
import pytest

from dref_django.backends.raft.client.awaiting import Awaited
from dref_django.backends.raft.client.caller import Caller, PendingBatch, Stopped
from dref_django.backends.raft.node.sessions import WINDOW
from dref_django.backends.raft.requests import Answer, Answered, Ask, BatchRequest, Question
from dref_django.backends.retry import NotSent, ReplyLost
from dref_django.core.commands import Add, Command, Read
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until


class Responder:
    """A node: opens sessions, answers batches and queries from a script, then with DONE; keeps what it was asked."""

    def __init__(self, *script: Answer | None) -> None:
        self.script = list(script)
        self.asked: list[Question] = []
        self.sessions = 0

    def ask(self, question: Question, answered: Answered) -> None:
        if question.ask is Ask.OPEN:
            self.sessions += 1
            answered(Answer.DONE, msgpack.packb(self.sessions))
            return
        self.asked.append(question)
        answer = self.script.pop(0) if self.script else Answer.DONE
        if answer is not None:  # None: the answer never comes
            answered(answer, b"result")

    @property
    def requests(self) -> list[BatchRequest]:
        return [BatchRequest(*question.body) for question in self.asked if question.ask is Ask.BATCH]


@pytest.fixture
def caller() -> Iterator[Caller]:
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    caller = Caller(loop)
    yield caller
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


def attach(caller: Caller, responder: Responder | None) -> None:
    caller._loop.call_soon_threadsafe(caller.attach, responder)


def begin(caller: Caller, command: Command | None = None) -> PendingBatch:
    call = PendingBatch("space", [command or Add("n", 1)], None, time.monotonic() + PATIENCE)
    caller.submit(call)
    return call


def test_batch_goes_with_a_session_and_a_number(caller: Caller) -> None:
    responder = Responder()
    attach(caller, responder)
    assert [begin(caller).future.result(PATIENCE) for _ in range(3)] == [b"result"] * 3
    assert [(request.session, request.number, request.floor) for request in responder.requests] == [
        (1, 1, 1),
        (1, 2, 2),
        (1, 3, 3),
    ]


def test_reads_need_no_session(caller: Caller) -> None:
    responder = Responder()
    attach(caller, responder)
    begin(caller, Read("n")).future.result(PATIENCE)
    assert (responder.sessions, [question.ask for question in responder.asked]) == (0, [Ask.QUERY])


@pytest.mark.parametrize("first", [Answer.LATER, Answer.LOST])
def test_unanswered_question_is_put_again_with_the_same_number(caller: Caller, first: Answer) -> None:
    responder = Responder(first, first)
    attach(caller, responder)
    begin(caller).future.result(PATIENCE)
    assert [(request.session, request.number) for request in responder.requests] == [(1, 1)] * 3


def test_call_waits_for_a_node_and_says_truly_that_it_was_not_sent(caller: Caller) -> None:
    call = begin(caller)
    with pytest.raises(TimeoutError):
        call.future.result(0.05)
    assert isinstance(caller.give_up(call), NotSent)
    responder = Responder()
    attach(caller, responder)
    begin(caller).future.result(PATIENCE)
    assert len(responder.asked) == 1, "what was given up is not sent afterwards"


def test_outcome_is_unknown_while_an_answer_is_missing_but_not_after_a_refusal(caller: Caller) -> None:
    attach(caller, silent := Responder(None))
    call = begin(caller)
    wait_until(lambda: bool(silent.asked), "the question", PATIENCE)
    assert not call.future.done()
    assert isinstance(caller.give_up(call), ReplyLost)
    attach(caller, refusing := Responder(*[Answer.LATER] * 10_000))
    call = begin(caller)
    wait_until(lambda: len(refusing.asked) > 1, "the question to be put again", PATIENCE)
    attach(caller, None)  # else it may be given up between a question and its refusal
    wait_until(lambda: caller._responder is None, "the node to be gone", PATIENCE)
    assert not call.future.done()
    assert isinstance(caller.give_up(call), NotSent)


def test_outcome_is_unknown_if_the_time_is_over_when_a_lost_question_is_to_be_put_again(caller: Caller) -> None:
    responder = Responder(*[Answer.LOST] * 10_000)
    attach(caller, responder)
    call = begin(caller)
    wait_until(lambda: bool(responder.asked), "the question", PATIENCE)
    attach(caller, None)
    wait_until(lambda: caller._responder is None, "the node to be gone", PATIENCE)
    call.deadline = 0
    attach(caller, responder)
    wait_until(lambda: not caller._outstanding, "the end of the call", PATIENCE)
    assert isinstance(caller.give_up(call), ReplyLost)


def test_ended_session_is_replaced_when_nothing_can_have_been_applied(caller: Caller) -> None:
    responder = Responder(Answer.EXPIRED)
    attach(caller, responder)
    begin(caller).future.result(PATIENCE)
    assert [request.session for request in responder.requests] == [1, 2]


def test_retry_on_an_ended_session_is_not_made_on_another_one(caller: Caller) -> None:
    responder = Responder(Answer.LOST, Answer.EXPIRED)
    attach(caller, responder)
    with pytest.raises(ReplyLost):
        begin(caller).future.result(PATIENCE)
    assert len(responder.asked) == 2


def test_forgotten_result_is_a_lost_reply(caller: Caller) -> None:
    attach(caller, Responder(Answer.FORGOTTEN))
    with pytest.raises(ReplyLost):
        begin(caller).future.result(PATIENCE)


def test_no_more_numbers_are_open_than_a_session_remembers(caller: Caller) -> None:
    responder = Responder(*[None] * WINDOW)
    attach(caller, responder)
    calls = [begin(caller) for _ in range(WINDOW + 5)]
    wait_until(lambda: len(responder.asked) >= WINDOW, "a full window", PATIENCE)
    assert max(request.number - request.floor for request in responder.requests) == WINDOW - 1
    assert not any(call.future.done() for call in calls)


@pytest.mark.parametrize("is_gone", [False, True], ids=["the same node", "another node"])
def test_full_window_whose_answers_are_lost_is_asked_again(caller: Caller, is_gone: bool) -> None:
    """Before those that wait for room in it, or nothing would ever go on."""
    waiting: list[Answered] = []
    responder = Responder()
    with patch.object(responder, "ask", lambda question, answered: waiting.append(answered)):
        caller.session = 1
        attach(caller, responder)
        calls = [begin(caller) for _ in range(WINDOW + 5)]
        wait_until(lambda: len(waiting) == WINDOW and len(caller._parked) == 5, "a full window", PATIENCE)
    if is_gone:
        attach(caller, None)
    for answered in waiting:
        caller._loop.call_soon_threadsafe(answered, Answer.LOST, b"")
    if is_gone:
        wait_until(lambda: len(caller._parked) == WINDOW + 5, "all to wait", PATIENCE)
        attach(caller, Responder())
    assert [call.future.result(PATIENCE) for call in calls] == [b"result"] * len(calls)


def test_calls_end_when_the_process_leaves(caller: Caller) -> None:
    attach(caller, Responder(None))
    sent = begin(caller)
    caller._loop.call_soon_threadsafe(caller.close)
    with pytest.raises(ReplyLost):
        sent.future.result(PATIENCE)


class TimeLimit(Exception):
    """What task queues raise at any bytecode of a job."""


def test_interrupted_call_does_not_cut_off_those_after_it(caller: Caller) -> None:
    responder = Responder()
    attach(caller, responder)
    with patch.object(caller._loop, "call_soon_threadsafe", side_effect=TimeLimit), pytest.raises(TimeLimit):
        begin(caller)
    assert begin(caller).future.result(PATIENCE) == b"result"


def test_closed_caller_refuses_at_once(caller: Caller) -> None:
    caller.close()
    with pytest.raises(Stopped, match="has left the cluster"):
        begin(caller)


class TestTasksThatWait:
    def test_task_gets_its_result_or_its_error(self, caller: Caller) -> None:
        async def call() -> bytes:
            awaited = Awaited()
            caller.submit(PendingBatch("space", [Add("n", 1)], None, time.monotonic() + PATIENCE, awaited))
            return await awaited.result(PATIENCE)

        attach(caller, Responder(Answer.LOST, Answer.DONE, Answer.FORGOTTEN))
        assert asyncio.run(call()) == b"result"
        with pytest.raises(ReplyLost):
            asyncio.run(call())

    def test_answers_that_arrive_together_share_a_wake_up_and_a_timer(self) -> None:
        async def main() -> None:
            loop = asyncio.get_running_loop()
            calls = [Awaited() for _ in range(64)]
            with (
                patch.object(loop, "call_soon_threadsafe", wraps=loop.call_soon_threadsafe) as wake,
                patch.object(loop, "call_at", wraps=loop.call_at) as timer,
            ):
                results = asyncio.gather(*(call.result(PATIENCE) for call in calls))
                await asyncio.sleep(0)
                for number, call in enumerate(calls):
                    call.set_result(bytes([number]))
                assert await results == [bytes([number]) for number in range(64)]
            assert (wake.call_count, timer.call_count) == (1, 1)

        asyncio.run(main())

    def test_each_call_has_its_own_deadline(self) -> None:
        async def main() -> None:
            patient = Awaited()
            waiting = asyncio.ensure_future(patient.result(FOR_EVER))
            await asyncio.sleep(0)
            hasty = asyncio.gather(*(Awaited().result(each) for each in (0.05, 0, 0.02)), return_exceptions=True)
            assert [type(each) for each in await asyncio.wait_for(hasty, PATIENCE)] == [TimeoutError] * 3
            patient.set_result(b"late")
            assert await waiting == b"late"

        asyncio.run(main())

    def test_answer_to_a_cancelled_task_disturbs_no_other(self, caplog: pytest.LogCaptureFixture) -> None:
        async def main() -> None:
            calls = [Awaited(), Awaited()]
            cancelled, other = (asyncio.ensure_future(call.result(PATIENCE)) for call in calls)
            await asyncio.sleep(0)
            calls[0].set_exception(NotSent())
            calls[1].set_result(b"result")
            cancelled.cancel()
            assert await other == b"result"
            assert cancelled.cancelled()

        asyncio.run(main())
        assert not caplog.records

    def test_closed_loop_takes_a_late_answer_and_is_not_kept_alive(self) -> None:
        async def main() -> tuple[Awaited, weakref.ref[asyncio.AbstractEventLoop]]:
            call = Awaited()
            asyncio.ensure_future(call.result(FOR_EVER))  # noqa: RUF006 -- cancelled when the loop ends
            await asyncio.sleep(0)
            return call, weakref.ref(asyncio.get_running_loop())

        call, loop = asyncio.run(main())
        call.set_result(b"late")
        del call
        gc.collect()
        assert loop() is None
