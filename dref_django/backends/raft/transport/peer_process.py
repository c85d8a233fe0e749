"""Detects whether the process at the other end of a Unix socket has certainly ended.

A closed connection proves nothing, because the client may be switching hosts. SO_PEERCRED gives the peer's pid, and a
pidfd signals when this process ends, even if the pid is reused. Its end is not detected outside Linux, in another PID
namespace, or before Linux 6.5 on a Python that was built without `os.pidfd_open`, as conda-forge's is.
"""

import asyncio
import os
import socket
import struct
import sys
from typing import Final, Self

DYING: Final = 5.0
"""Seconds to wait for a process to end after its connection has closed: a dying process closes its sockets first."""
_CREDENTIALS: Final = struct.Struct("3i")  # pid, uid, gid
_SO_PEERPIDFD: Final = 77  # the module `socket` has no name for it


class PeerProcess:
    """The process at the other end of a Unix socket. Close it, because it holds a pidfd."""

    def __init__(self, pidfd: int | None) -> None:
        self._pidfd = pidfd

    @classmethod
    def behind(cls, connected: socket.socket | None) -> Self:
        if sys.platform != "linux":
            return cls(None)
        if connected is None or connected.family != socket.AF_UNIX:
            return cls(None)
        try:
            credentials = connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
            pid, _, _ = _CREDENTIALS.unpack(credentials)
            if pid <= 0:
                return cls(None)
            if hasattr(os, "pidfd_open"):
                return cls(os.pidfd_open(pid))
            return cls(connected.getsockopt(socket.SOL_SOCKET, _SO_PEERPIDFD))
        except OSError:
            return cls(None)

    async def has_ended(self) -> bool:
        """Whether the process exits within `DYING` seconds; False if undetectable. Call this after it disconnects."""
        if self._pidfd is None:
            return False
        loop = asyncio.get_running_loop()
        ended = asyncio.Event()
        loop.add_reader(self._pidfd, ended.set)
        try:
            async with asyncio.timeout(DYING):
                await ended.wait()
        except TimeoutError:
            return False
        finally:
            loop.remove_reader(self._pidfd)
        return True

    def close(self) -> None:
        pidfd, self._pidfd = self._pidfd, None
        if pidfd is not None:
            os.close(pidfd)
