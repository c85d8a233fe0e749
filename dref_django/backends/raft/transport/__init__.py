"""Connections between nodes, and from clients to nodes: TCP or a Unix socket, authenticated before anything else.

Begin with `channel.py`, one connection. `handshake.py` and `frames.py` are its protocol, without I/O.
"""

from .channel import Channel
from .dialer import dial
from .frames import TransportError
from .handshake import Hello, Secrets
from .listener import Acceptor
from .peer_connections import Back, PeerConnections

__all__ = ["Acceptor", "Back", "Channel", "Hello", "PeerConnections", "Secrets", "TransportError", "dial"]
