"""Recognises a data directory that is shared with a container or virtual machine, by its refusal of a socket.

File locks do not cross such a share, so a node may be running on the other side. Merely opening its database from here
would restart the write-ahead log, and lose what that node writes next. Do not work around the refusal.
"""

import errno
import secrets
import shlex
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

REFUSALS: Final = (errno.EPERM, errno.EINVAL, errno.ENOTSUP, errno.EOPNOTSUPP, errno.EIO)
"""VirtualBox, WSL and Docker on Windows refuse to create a socket. A Mac's virtiofs refuses to set its mode."""
TRIAL_SOCKET: Final = f"node.{secrets.token_hex(2)}"
"""Not `node.sock`, which may be in use on the other side, but no longer than that name."""


class SharedFolder(OSError):
    """The data directory cannot hold the node's socket or, on Windows, its file lock."""


def refuse_if_shared(directory: Path) -> None:
    """Raises `SharedFolder` if `directory` refuses sockets. Leaves all other errors to the node's start."""
    trial = directory.resolve() / TRIAL_SOCKET
    try:
        with socket.socket(socket.AF_UNIX) as unused:
            try:
                trial.unlink(missing_ok=True)
                unused.bind(str(trial))
                trial.chmod(0o600)
            finally:
                with suppress(OSError):
                    trial.unlink()
    except OSError as error:
        if error.errno in REFUSALS:
            raise SharedFolder(
                f"{directory} cannot hold the Raft node's socket ({error.strerror}). It is probably shared with a "
                "container or virtual machine, where file locks are unreliable too. Choose a local folder: "
                f"`export DREF_DATA_DIR=~/dref-data/{shlex.quote(directory.parent.name)}`, or change "
                "OPTIONS['DATA_DIR'] if you have set it. In Docker, choose a named volume that all containers mount."
            ) from error
