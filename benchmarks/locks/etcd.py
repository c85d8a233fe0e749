"""Runs etcd, which is the peer of locks on Raft."""

import signal
import subprocess
from collections.abc import Sequence
from importlib.metadata import version
from typing import Final

from example_project.servers.base import Server
from example_project.servers.programs import Program

ETCD: Final = Program("etcd", ("etcd",), (3, 4), "DREF_TEST_ETCD_PROGRAM", "etcd", "etcd", debian="etcd-server")


class Member(Server):
    """One node of etcd on loopback, with its default settings: it syncs its log before it answers."""

    name = "etcd"
    graceful = signal.SIGKILL  # its data is thrown away, and an orderly end waits for the members that are gone

    def __init__(self, peer: str, peers: Sequence[str]) -> None:
        super().__init__()
        self._peer, self._peers = peer, peers

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def _command(self) -> list[str]:
        return [
            str(ETCD.require()),
            f"--name={self._peers.index(self._peer)}",
            f"--data-dir={self.dir / 'data'}",
            f"--listen-client-urls={self.url}",
            f"--advertise-client-urls={self.url}",
            f"--listen-peer-urls={self._peer}",
            f"--initial-advertise-peer-urls={self._peer}",
            f"--initial-cluster={','.join(f'{number}={peer}' for number, peer in enumerate(self._peers))}",
        ]

    def _answers(self) -> bool:
        return True  # it answers only once the others run; its clients wait for that


def etcd_versions() -> str:
    printed = subprocess.run([ETCD.require(), "--version"], capture_output=True, text=True, check=True).stdout
    return f"{printed.splitlines()[0].replace(' Version:', '')} through grpcio {version('grpcio')}"
