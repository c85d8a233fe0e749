"""Gets each node's status by asking it, or from its folder if it is stopped. Needs no leader, and creates no data."""

import asyncio
import time
from collections.abc import Collection, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from typing import Any, Final

import msgpack

from dref_django.backends.raft.core.log import RaftLog
from dref_django.backends.raft.core.membership import MembershipHistory
from dref_django.backends.raft.disk.storage import Storage, StorageError
from dref_django.backends.raft.node.host import DATABASE
from dref_django.backends.raft.node.host_lock import LOCK_FILE, HostLock, check_folder
from dref_django.backends.raft.options import ConfiguredRole, RaftOptions
from dref_django.backends.raft.requests import Answer, Ask, Question, pack_question
from dref_django.backends.raft.transport import TransportError, dial
from dref_django.core.concurrency.futures import Future
from dref_django.core.concurrency.threads import native_selector, start_native_thread
from dref_django.exceptions import Unavailable
lazy from dref_django.backends.raft.backend import RaftBackend
lazy from dref_django.backends.raft.client.attachment import Attachment

from .discovery import find_places
from .network import CLIENT

type NodeStatus = dict[str, Any]
"""The dict that `Node.status` returns. One that was read from a stopped node's folder lacks some keys."""

STOPPED: Final = "stopped"
"""The role in a status that was read from a node's folder."""
RETRY: Final = 0.05
"""Seconds between two attempts to ask a node for its status."""


def lacks_node(options: RaftOptions) -> bool:
    """Whether the first use of the backend would create a node here, and perhaps found a cluster."""
    if options.role is ConfiguredRole.CLIENT:
        return False
    try:
        if (options.data_dir / DATABASE).exists():
            return False
        if (options.data_dir / LOCK_FILE).exists():  # a start has failed
            check_folder(options.data_dir)
    except OSError:  # a shared folder, or that of another user; the first use says so
        return False
    return True


def no_node(options: RaftOptions) -> str:
    return f"there is no node in {options.data_dir} yet; the site creates it when it first needs it"


@contextmanager
def visiting(backend: RaftBackend) -> Iterator[RaftBackend]:
    """Yields a backend with which to inspect the cluster without creating a node's data on this host.

    That is `backend`, or a client of the other hosts if this host has no node. Raises `Unavailable` if there are none.
    """
    if not lacks_node(backend.options):
        yield backend
    elif backend.options.is_alone:
        raise Unavailable(no_node(backend.options))
    else:
        options = {**backend.params.options, "ROLE": ConfiguredRole.CLIENT.value}
        with closing(type(backend)(replace(backend.params, options=options))) as client:
            yield client


def all_statuses(backend: RaftBackend, timeout: float) -> dict[str, NodeStatus]:
    """Returns the available statuses by node id. Asks this host's node, those in the settings, and any they know."""
    found = {} if backend.options.role is ConfiguredRole.CLIENT else _local(backend, timeout)
    if not backend.options.is_alone:
        found |= statuses_at(backend, (), timeout, with_settings=True)
        unheard = [address for node, address in known_addresses(found).items() if node not in found]
        found |= statuses_at(backend, unheard, timeout)
    return found


def known_addresses(statuses: dict[str, NodeStatus]) -> dict[str, str]:
    return {node: address for status in statuses.values() for node, address in status["addresses"].items() if address}


def statuses_at(
    backend: RaftBackend, addresses: Collection[str], timeout: float, *, with_settings: bool = False
) -> dict[str, NodeStatus]:
    """Asks the nodes at `addresses` for their status, and returns the answers by node id. Omits nodes that do not
    answer within `timeout` seconds. `with_settings` also asks the nodes in NODES and SERVICES."""
    if not addresses and not with_settings:
        return {}

    async def ask_all() -> list[NodeStatus | None]:
        places = {*addresses, *(await find_places(backend.options) if with_settings else ())}
        return await asyncio.gather(*(_ask_node(backend.options, place, timeout) for place in places if place))

    answers: Future[list[NodeStatus | None]] = Future()

    def run() -> None:
        try:
            with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(native_selector())) as runner:
                answers.set_result(runner.run(ask_all()))
        except BaseException as error:
            answers.set_exception(error)

    start_native_thread(run, "dref-raft-inspection")  # the caller's thread may have a loop, or run greenlets
    return {status["node"]: status for status in answers.result() if status is not None}


async def _ask_node(options: RaftOptions, address: str, timeout: float) -> NodeStatus | None:
    try:
        async with asyncio.timeout(timeout):
            channel = await dial(address, options.secrets, {"role": CLIENT}, tls=options.dial_tls)
            try:
                answered: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
                channel.deliver_to(answered.set_result)
                channel.send(pack_question(1, Question(Ask.STATUS)))
                *_, body = msgpack.unpackb(await answered)
            finally:
                channel.close()
    except OSError, EOFError, TransportError:  # a timeout is an OSError
        return None
    status: NodeStatus = msgpack.unpackb(body)
    return status


def status_through(attachment: Attachment, timeout: float, *, of_leader: bool = False) -> NodeStatus | None:
    """Asks once for the status of the node that serves this process, or of the leader. Returns None if that fails."""
    try:
        answer, body = attachment.caller.put(Question(Ask.STATUS, ("leader",) if of_leader else ())).result(timeout)
    except TimeoutError, RuntimeError:  # RuntimeError: the attachment has just stopped
        return None
    status: NodeStatus | None = msgpack.unpackb(body) if answer is Answer.DONE else None
    return status


def _local(backend: RaftBackend, timeout: float) -> dict[str, NodeStatus]:
    """Returns `{node id: status}` for this host's node, from the running node or else from its data folder.

    Retries while neither gives a status, as when the node is starting or failing to start. Returns {} after `timeout`.
    """
    deadline = time.monotonic() + timeout
    while time.monotonic() < deadline and not backend.attach().refusal:
        if status := status_through(backend.attach(), timeout) or _read_folder(backend.options):
            return {status["node"]: status}
        time.sleep(RETRY)
    return {}


def _read_folder(options: RaftOptions) -> NodeStatus | None:
    """Reads a stopped node's status from its data folder. Returns None if the folder is missing, in use or unreadable.

    `Attachment.trouble` then usually says why.
    """
    try:
        if lacks_node(options) or (lock := HostLock.take(options.data_dir)) is None:
            return None
        with lock, closing(Storage.open(options.data_dir / DATABASE, options.cluster)) as storage:
            snapshot = storage.snapshot()
            log = RaftLog(snapshot, storage.entries(), storage.hard_state.commit)
    except OSError, StorageError:
        return None
    members = MembershipHistory(snapshot, log).current
    return {
        "node": storage.node_id,
        "role": STOPPED,
        "term": storage.hard_state.term,
        "last": log.last_index,
        "last_term": log.last_term,
        "voters": sorted(members.voters),
        "learners": sorted(members.learners),
        "addresses": {},
    }
