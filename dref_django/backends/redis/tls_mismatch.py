"""Finds out whether connections fail because only one side uses TLS. Their errors are a bare timeout or reset."""

import socket
import ssl
from contextlib import suppress
from typing import Final

from .options import Server

WAIT: Final = 1.0
"""Seconds to wait for the connection, and again for its answer."""


def tls_mismatch(server: Server) -> str:
    """Returns advice if the server answers in the way that is not configured, else "". It sends no credentials."""
    if server.path is not None or server.sentinels:
        return ""
    # A malformed host name raises a ValueError.
    with suppress(OSError, ValueError), socket.create_connection(server.address, WAIT) as connection:
        if server.tls:
            connection.sendall(b"PING\r\n")
            if connection.recv(1) in (b"+", b"-"):
                return "The server does not use TLS. Begin the URL with redis:// instead of rediss://."
        else:
            with suppress(ssl.SSLCertVerificationError):  # any certificate shows that it uses TLS
                ssl.create_default_context().wrap_socket(connection, server_hostname=server.address[0]).close()
            return "The server uses TLS. Begin the URL with rediss:// instead of redis://."
    return ""
