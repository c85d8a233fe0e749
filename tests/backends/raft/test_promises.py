"""Promises of SECURITY.md about a node's files and its port."""

import os
import ssl
import stat

import pytest

from dref_django import Counter
from dref_django.backends import Params
from dref_django.backends.raft.backend import RaftBackend
from dref_django.backends.raft.transport import TransportError, handshake, listener
from tests.backends.raft.sockets import SECRETS, accepting, dial, tls
from tests.support.kinds import installed
from tests.support.patience import PATIENCE


def test_values_on_disk_are_readable_by_the_nodes_user_only(tmp_path):
    directory = tmp_path / "node"
    umask = os.umask(0)
    try:
        with installed(RaftBackend(Params(options={"DATA_DIR": str(directory)}, timeout=PATIENCE))):
            Counter("visits").increment()
            paths = [directory, *directory.glob("node.sqlite3*")]
            open_to_others = {path.name: stat.S_IMODE(path.stat().st_mode) & 0o077 for path in paths}
    finally:
        os.umask(umask)
    assert "node.sqlite3" in open_to_others
    assert not any(open_to_others.values())


def test_node_of_a_single_host_opens_no_port(tmp_path, monkeypatch):
    ports = []

    async def listen(self, host, port):
        ports.append(port)
        return port

    monkeypatch.setattr(listener.Acceptor, "listen", listen)
    with installed(RaftBackend(Params(options={"DATA_DIR": str(tmp_path)}, timeout=PATIENCE))):
        Counter("visits").increment()
    assert ports == []


async def test_secret_without_a_certificate_is_not_enough_with_tls():
    without_certificate = ssl.create_default_context(cafile=tls().ca)
    without_certificate.check_hostname = False
    async with accepting(tls=tls()) as (_, address):
        with pytest.raises((OSError, TransportError)):
            await dial(address, SECRETS, {}, tls=without_certificate)


def test_bounds_for_strangers_are_the_documented_ones():
    """The tests of the transport show that they are kept, whatever they are."""
    assert (listener.MAX_PENDING, listener.HANDSHAKE_TIMEOUT, handshake.MAX_PLAIN) == (64, 5, 1024)
