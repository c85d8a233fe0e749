"""The port that stands in for the Unix socket on Windows serves only those who can read DATA_DIR."""

import asyncio
import socket
from contextlib import asynccontextmanager
from functools import wraps
from types import SimpleNamespace

import pytest

from dref_django.backends import Params
from dref_django.backends.raft.node.endpoint import KEY_SIZE, LOOPBACK, PORT_AND_KEY, PORT_FILE, LoopbackEndpoint
from dref_django.backends.raft.node.host_lock import HostLock
from dref_django.backends.raft.options import read_options
from dref_django.backends.raft.transport import Acceptor, TransportError, dial
from tests.support.patience import PATIENCE


def on_selector_loop(test):
    """Runs a test on the kind of loop that a node uses. Windows has another one by default."""

    @wraps(test)
    def run(**fixtures):
        with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
            runner.run(test(**fixtures))

    return run


def options_of(directory, known="known to everybody"):
    return read_options(Params(options={"DATA_DIR": directory, "SECRET": known}), {})


@asynccontextmanager
async def hosting(directory):
    """Yields the port, and a queue of the connections that were admitted."""
    admitted = asyncio.Queue()

    async def serve(channel):
        admitted.put_nowait(channel)
        await channel.closed()

    with HostLock.take(directory) as lock:
        endpoint = LoopbackEndpoint(options_of(directory), {"node": "host"}, serve)
        await endpoint.open()
        try:
            yield PORT_AND_KEY.unpack((directory / PORT_FILE).read_bytes())[0], admitted
        finally:
            await endpoint.close(lock)


@on_selector_loop
async def test_client_is_served_on_loopback_without_delays(tmp_path):
    async with hosting(tmp_path) as (port, admitted):
        client = await LoopbackEndpoint.connect(options_of(tmp_path), {})
        host = await admitted.get()
        assert client.peer == {"node": "host"}
        assert client.raw.getpeername() == (LOOPBACK, port)
        assert all(end.raw.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY) for end in (client, host))
    await client.closed()


@on_selector_loop
async def test_both_the_key_and_the_secret_are_needed(tmp_path):
    async with hosting(tmp_path) as (port, admitted):
        with pytest.raises(TransportError, match="another secret"):
            await dial(f"{LOOPBACK}:{port}", options_of(tmp_path).secrets, {})
        with pytest.raises(TransportError, match="another secret"):
            await LoopbackEndpoint.connect(options_of(tmp_path, "of another project"), {})
        assert admitted.empty()


@on_selector_loop
async def test_web_page_gets_no_answer(tmp_path):
    async with hosting(tmp_path) as (port, admitted):
        reader, writer = await asyncio.open_connection(LOOPBACK, port)
        writer.write(b"POST / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
        (answer,) = await asyncio.gather(asyncio.wait_for(reader.read(), PATIENCE), return_exceptions=True)
        writer.close()
        assert answer == b"" or isinstance(answer, ConnectionError)
        assert admitted.empty()


@on_selector_loop
async def test_client_refuses_a_stranger_on_the_port_of_a_killed_host(tmp_path):
    stranger = Acceptor(options_of(tmp_path).secrets, dict, lambda channel: channel.closed())
    port = await stranger.listen(LOOPBACK, 0)
    (tmp_path / PORT_FILE).write_bytes(PORT_AND_KEY.pack(port, b"k" * KEY_SIZE))
    with pytest.raises(TransportError, match="another secret"):
        await LoopbackEndpoint.connect(options_of(tmp_path), {})
    await stranger.close()


@on_selector_loop
async def test_each_host_has_a_new_key_and_leaves_none(tmp_path):
    keys = set()
    for _ in range(2):
        async with hosting(tmp_path):
            keys.add(PORT_AND_KEY.unpack((tmp_path / PORT_FILE).read_bytes())[1])
        with pytest.raises(ConnectionRefusedError, match="no process hosts it"):
            await LoopbackEndpoint.connect(options_of(tmp_path), {})
    assert len(keys) == 2


@on_selector_loop
async def test_client_from_the_network_is_not_treated_as_a_local_process():
    assert not await LoopbackEndpoint.process_behind(SimpleNamespace(peer={"role": "client"})).has_ended()


@on_selector_loop
async def test_second_node_cannot_listen_on_the_same_port(tmp_path):
    async with hosting(tmp_path) as (port, _):
        second = Acceptor(options_of(tmp_path).secrets, dict, lambda channel: channel.closed())
        with pytest.raises(TransportError, match="cannot listen"):
            await second.listen(LOOPBACK, port)
