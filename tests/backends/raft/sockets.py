"""Accepts, dials and relays the transport's connections on real sockets."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from weakref import WeakKeyDictionary

from dref_django.backends.raft.options import Tls
from dref_django.backends.raft.transport import Acceptor, Channel, Secrets, dialer
from tests.support.patience import PATIENCE

SECRETS = Secrets(["a secret of these tests"], "shop")
dial = partial(dialer.dial, timeout=PATIENCE)
CERTIFICATES = Path(__file__).parents[2] / "data" / "tls"
Welcome = Callable[[Channel], Awaitable[None]]

_inboxes: WeakKeyDictionary[Channel, asyncio.Queue[bytes]] = WeakKeyDictionary()


async def received(channel: Channel) -> bytes:
    """The next frame. Raises EOFError when the connection has ended."""
    if channel not in _inboxes:
        _inboxes[channel] = asyncio.Queue()
        channel.deliver_to(_inboxes[channel].put_nowait)
    frame = asyncio.ensure_future(_inboxes[channel].get())
    ended = asyncio.ensure_future(channel.closed())
    await asyncio.wait((frame, ended), return_when=asyncio.FIRST_COMPLETED)
    ended.cancel()
    if frame.done():
        return frame.result()
    frame.cancel()
    raise EOFError


async def echo(channel: Channel) -> None:
    try:
        while True:
            channel.send(await received(channel))
    except EOFError:
        return


@asynccontextmanager
async def accepting(
    welcome: Welcome = echo, port: int = 0, name: str = "acceptor", tls: Tls | None = None
) -> AsyncIterator[tuple[Acceptor, str]]:
    context = None if tls is None else tls.context(ssl.Purpose.CLIENT_AUTH)
    listening = Acceptor(SECRETS, lambda: {"node": name}, welcome, tls=context)
    port = await listening.listen("127.0.0.1", port)
    try:
        yield listening, f"127.0.0.1:{port}"
    finally:
        await listening.close()


@asynccontextmanager
async def dialled(address: str | Path, secrets: Secrets = SECRETS) -> AsyncIterator[Channel]:
    dialled = await dial(address, secrets, {"node": "dialer"})
    try:
        yield dialled
    finally:
        dialled.close()
        await dialled.closed()


async def stranger(address: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    host, _, port = address.rpartition(":")
    return await asyncio.open_connection(host, int(port))


class Relay:
    """Stands between dialer and acceptor, as somebody on the network would."""

    def __init__(self, address: str) -> None:
        self._target = address
        self.said: list[bytes] = []  # by the dialer
        self.is_mute = False
        self.flows = asyncio.Event()
        self.flows.set()
        self._writers: list[asyncio.StreamWriter] = []
        self._onward: asyncio.StreamWriter

    async def __aenter__(self) -> Relay:
        self._server = await asyncio.start_server(self._forward, "127.0.0.1", 0)
        self.address = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()
        for writer in self._writers:
            writer.close()

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        onward_reader, self._onward = await stranger(self._target)
        self._writers += [writer, self._onward]
        await asyncio.gather(self._pump(reader, self._onward, self.said), self._pump(onward_reader, writer, []))

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, said: list[bytes]) -> None:
        while data := await reader.read(65536):
            await self.flows.wait()
            said.append(data)
            if not self.is_mute:
                writer.write(data)
        writer.close()

    def inject(self, data: bytes) -> None:
        self._onward.write(data)


def tls(whose: str = "ours", ca: str = "ours") -> Tls:
    return Tls(CERTIFICATES / f"{whose}.pem", CERTIFICATES / f"{whose}-key.pem", CERTIFICATES / f"{ca}-ca.pem")
