"""How a machine's processes reach the one that hosts its node: by a Unix socket or, on Windows, by a loopback port.

Any user and any web page can connect to that port, and in development SECRET_KEY is rarely secret. So the host writes a
random key beside the port's number into the data directory, and both ends of a connection prove that they know it.
"""

import asyncio
import os
import secrets
import socket
import struct
import sys
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from typing import Final

from dref_django.backends.raft.options import RaftOptions
from dref_django.backends.raft.transport import Acceptor, Channel, Hello, dial, peer_process
from dref_django.backends.raft.transport.peer_process import PeerProcess

from .host_lock import HostLock, socket_path

if sys.platform == "win32":
    import _winapi

PORT_FILE: Final = "node.port"
KEY_SIZE: Final = 32
PORT_AND_KEY: Final = struct.Struct(f">H{KEY_SIZE}s")
LOOPBACK: Final = "127.0.0.1"
CONNECT_TIMEOUT: Final = 0.25
"""Seconds to connect to the port. Windows takes two seconds to report that a killed host no longer listens there."""
POLL: Final = 0.02
"""Seconds between two checks whether a Windows process has ended."""


class UnixEndpoint:
    """The node's Unix socket, which only its user can open."""

    def __init__(self, options: RaftOptions, hello: Hello, serve: Callable[[Channel], Awaitable[None]]) -> None:
        self._path = socket_path(options.data_dir)
        self._acceptor = Acceptor(options.secrets, lambda: hello, serve)

    async def open(self) -> None:
        self._acceptor.listen_unix(self._path)

    async def close(self, lock: HostLock) -> None:
        await self._acceptor.close()
        if lock.is_in_place():  # else the socket may be another host's
            self._path.unlink(missing_ok=True)

    @staticmethod
    async def connect(options: RaftOptions, hello: Hello) -> Channel:
        return await dial(socket_path(options.data_dir), options.secrets, hello)

    @staticmethod
    def process_behind(channel: Channel) -> PeerProcess:
        return PeerProcess.behind(channel.raw)


class LoopbackEndpoint:
    """The node's loopback port, which admits only those who can read its data directory."""

    def __init__(self, options: RaftOptions, hello: Hello, serve: Callable[[Channel], Awaitable[None]]) -> None:
        self._path = options.data_dir / PORT_FILE
        self._key = secrets.token_bytes(KEY_SIZE)
        self._acceptor = Acceptor(options.secrets.mixed_with(self._key), lambda: hello, serve)
        self._opened = ExitStack()

    async def open(self) -> None:
        port = await self._acceptor.listen(LOOPBACK, 0)
        # Windows cannot replace or delete a file that a client is reading, so it is rewritten, and emptied at the end.
        # It stays open, so that a failed attempt to delete the folder does not take it away.
        file = self._opened.enter_context(self._path.open("wb", buffering=0))
        self._opened.callback(file.truncate, 0)
        file.write(PORT_AND_KEY.pack(port, self._key))

    async def close(self, lock: HostLock) -> None:
        with suppress(OSError):  # clients cope with an outdated file, as after a kill
            self._opened.close()
        await self._acceptor.close()

    @staticmethod
    async def connect(options: RaftOptions, hello: Hello) -> Channel:
        try:
            port, key = PORT_AND_KEY.unpack((options.data_dir / PORT_FILE).read_bytes())
        except struct.error:
            raise ConnectionRefusedError("no process hosts it") from None
        link = socket.socket(proto=socket.IPPROTO_TCP)  # asyncio sets TCP_NODELAY only if the protocol is named
        try:
            link.settimeout(CONNECT_TIMEOUT)  # not a timer of the loop, which would also expire in a busy process
            link.connect((LOOPBACK, port))
        except OSError:
            link.close()
            raise
        hello = {**hello, "pid": os.getpid()}
        return await dial(f"{LOOPBACK}:{port}", options.secrets.mixed_with(key), hello, connected=link)

    @staticmethod
    def process_behind(channel: Channel) -> PeerProcess:
        if sys.platform == "win32" and "pid" in channel.peer:  # a client on another machine names none
            with suppress(OSError):  # it has ended already, or is not ours to watch
                return _WindowsProcess(_winapi.OpenProcess(_winapi.SYNCHRONIZE, False, int(channel.peer["pid"])))
        return PeerProcess(None)


if sys.platform == "win32":

    class _WindowsProcess(PeerProcess):
        """A client's process, watched through a handle. Like a pidfd, a handle is not misled by a reused pid."""

        def __init__(self, handle: int) -> None:
            self._handle = handle

        async def has_ended(self) -> bool:
            for _ in range(round(peer_process.DYING / POLL)):
                if _winapi.WaitForSingleObject(self._handle, 0) == _winapi.WAIT_OBJECT_0:
                    return True
                await asyncio.sleep(POLL)
            return False

        def close(self) -> None:
            _winapi.CloseHandle(self._handle)

    Endpoint = LoopbackEndpoint
else:
    Endpoint = UnixEndpoint
