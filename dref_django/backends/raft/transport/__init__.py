"""Connections between nodes, and from clients to nodes: TCP or a Unix socket, authenticated before anything else.

frames.py, handshake.py     the protocol, without I/O
channel.py                  one connection
listener.py, dialer.py      its two ends
peer_connections.py         persistent connections to the other nodes
peer_process.py             whether the process at the other end has ended
resolver.py                 host names
"""

from __future__ import annotations

from .channel import Channel
from .dialer import dial
from .frames import TransportError
from .handshake import Hello, Secrets
from .listener import Acceptor
from .peer_connections import Back, PeerConnections

__all__ = ["Acceptor", "Back", "Channel", "Hello", "PeerConnections", "Secrets", "TransportError", "dial"]
