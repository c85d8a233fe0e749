"""The address of a server that is down: a loopback port that this process reserves and never listens on.

Connections to it are refused, and no other program can take it before this process exits.
"""

import socket
import sys


def _reserve_port() -> int:
    reserved = socket.socket()
    reserved.bind(("127.0.0.1", 0))
    port: int = reserved.getsockname()[1]
    if sys.platform == "darwin":  # it ignores connections to a socket that is only bound, so they would time out
        with socket.create_server(("127.0.0.1", 0)) as listener:
            reserved.connect(listener.getsockname())
            other_end, _ = listener.accept()
        other_end.detach()
    reserved.detach()  # keeps the descriptor open, and avoids a ResourceWarning at the exit
    return port


DEAD_PORT = _reserve_port()
