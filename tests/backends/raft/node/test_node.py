"""What a node announces to its subscribers and to other nodes."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import Mock, call, patch

import pytest

from dref_django.backends import Params
from dref_django.backends.raft import feeds
from dref_django.backends.raft.cluster.founding import News
from dref_django.backends.raft.cluster.network import NEWS, Network
from dref_django.backends.raft.cluster.recovery import recover
from dref_django.backends.raft.encoding import encode_commands
from dref_django.backends.raft.feeds import Subscriber
from dref_django.backends.raft.node.host import Host
from dref_django.backends.raft.node.host_lock import HostLock
from dref_django.backends.raft.options import RaftOptions, read_options
from dref_django.backends.raft.requests import Ask, Question
from dref_django.core.commands import Read
from tests.support.patience import PATIENCE


@pytest.fixture
def options(tmp_path: Path) -> RaftOptions:
    return read_options(Params(options={"DATA_DIR": str(tmp_path)}), {})


def ignore(*_: object) -> None: ...


@asynccontextmanager
async def running(options: RaftOptions) -> AsyncIterator[tuple[Host, asyncio.Queue[str]]]:
    """A node, and the epochs that a subscriber receives who is there from its start."""
    epochs: asyncio.Queue[str] = asyncio.Queue()
    lock = HostLock.take(options.data_dir)
    assert lock is not None
    async with asyncio.timeout(PATIENCE), Host.open(options, lock, ignore) as host:
        host.subscribe(Subscriber("", "", epochs.put_nowait, ignore, ignore), (), (), ignore)
        task = asyncio.ensure_future(host.run())
        try:
            yield host, epochs
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)


async def test_subscriber_gets_a_new_epoch_after_a_recovery(options: RaftOptions) -> None:
    async with running(options) as (_, epochs):
        before = await epochs.get()
    recover(options)
    async with running(options) as (_, epochs):
        while await epochs.get() == before:  # the log is replayed under the old one
            pass


async def test_only_voter_answers_a_read_at_once_unless_it_is_writing(options: RaftOptions) -> None:
    read = Question(Ask.QUERY, ("", None, encode_commands([Read("n")]), 0))
    answers: asyncio.Queue[str] = asyncio.Queue()
    async with running(options) as (host, epochs):
        await epochs.get()
        host.ask(Question(Ask.OPEN), lambda *_: answers.put_nowait("write"))
        host.ask(read, lambda *_: answers.put_nowait("read"))
        assert answers.empty()
        assert {await answers.get(), await answers.get()} == {"read", "write"}
        host.ask(read, lambda answer, _: answers.put_nowait(answer.name))
        assert answers.get_nowait() == "DONE"


@pytest.mark.parametrize(("has_state", "answers"), [(False, 1), (True, 0)])
async def test_only_a_new_node_gets_an_answer_to_its_news(options: RaftOptions, has_state: bool, answers: int) -> None:
    """Two members that answered each other would never stop."""
    async with running(options) as (host, _):
        with patch.object(Network, "send") as send:
            host._node.receive("other", bytes((NEWS,)) + News(has_state).encode(), lambda frame: True)
        assert send.call_count == answers


async def test_feed_that_overflows_ends_in_the_last_state(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feeds, "MAX_QUEUED", 1)
    sink, attachment = Mock(), Mock(post=lambda step: step())

    def subscribe(subscriber: Subscriber, names: object, prefixes: object, done: Callable[[], None]) -> None:
        subscriber.up("epoch")
        subscriber.down("no leader")
        done()

    attachment.subscribe = subscribe
    await feeds.RaftFeed(lambda: attachment, "", "", sink).subscribe((), ())
    assert sink.mock_calls == [call.up("epoch"), call.down("no leader")]
