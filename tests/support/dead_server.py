"""The address of a server that is down: a loopback port that this process reserves and never listens on.

Connections to it are refused, and no other program can take it before this process exits.
"""

import socket


def _reserve_port() -> int:
    reserved = socket.socket()
    reserved.bind(("127.0.0.1", 0))
    port: int = reserved.getsockname()[1]
    reserved.detach()  # keeps the descriptor open, and avoids a ResourceWarning at the exit
    return port


DEAD_PORT = _reserve_port()
