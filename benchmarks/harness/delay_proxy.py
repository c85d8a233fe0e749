"""A proxy in a process of its own, which adds the round trip of a real network to the servers on loopback."""

import select
import socket
import sys
import time
from collections import deque
from contextlib import suppress
from pathlib import Path
from typing import TextIO
from weakref import WeakSet


def forward(port: int, round_trip: float, log: TextIO | None = None) -> None:
    """Forwards connections to `port` until the input ends. `log` gets a line for each message, for `round_trips`.

    Uses `select`, because asyncio's timers round up to a millisecond.
    """
    listener = socket.create_server(("127.0.0.1", 0))
    print(listener.getsockname()[1], flush=True)
    peers: dict[socket.socket, socket.socket] = {}
    servers: WeakSet[socket.socket] = WeakSet()
    in_transit: deque[tuple[float, socket.socket, bytes]] = deque()
    while True:
        timeout = max(in_transit[0][0] - time.monotonic(), 0) if in_transit else None
        for source in select.select([sys.stdin, listener, *peers], [], [], timeout)[0]:
            if not isinstance(source, socket.socket):
                return
            if source is listener:
                client = listener.accept()[0]
                server = socket.create_connection(("127.0.0.1", port))
                for end in (client, server):
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                peers |= {client: server, server: client}
                servers.add(server)
                continue
            data = b""
            with suppress(OSError):
                data = source.recv(65_536)
            in_transit.append((time.monotonic() + round_trip / 2, peers[source], data))
            if not data:
                del peers[source]
        while in_transit and in_transit[0][0] <= time.monotonic():
            due, target, data = in_transit.popleft()
            if log and data:  # first, so that whoever has the reply also finds it in the log
                kind = "request" if target in servers else "reply"
                log.write(f"{due - round_trip / 2} {time.monotonic()} {kind}\n")
            with suppress(OSError):
                if data:
                    target.sendall(data)
                else:
                    target.shutdown(socket.SHUT_WR)


if __name__ == "__main__":
    if sys.argv[3]:
        with Path(sys.argv[3]).open("a", buffering=1, encoding="ascii") as lines:
            forward(int(sys.argv[1]), float(sys.argv[2]), lines)
    else:
        forward(int(sys.argv[1]), float(sys.argv[2]))
