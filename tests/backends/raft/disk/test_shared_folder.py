"""A node does not start, and opens nothing, in a folder that is shared with a container or virtual machine."""

import errno
import os
import shutil
import socket
import subprocess
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from dref_django import backends
from dref_django.backends import Params
from dref_django.backends.raft.backend import RaftBackend
from dref_django.backends.raft.disk.shared_folder import TRIAL_SOCKET, SharedFolder
from dref_django.backends.raft.node.claim import CLAIM_FILE
from dref_django.backends.raft.node.host_lock import LOCK_FILE, LONGEST_PATH, SOCKET, HostLock
from dref_django.backends.raft.requests import Ask, Question
from dref_django.core.commands import Add
from dref_django.exceptions import Unavailable
from tests.management.conftest import dref
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

SHARES = {
    "virtiofs": (Path, "chmod", errno.EINVAL),
    "wsl": (socket.socket, "bind", errno.EOPNOTSUPP),
    "grpcfuse": (socket.socket, "bind", errno.EIO),
    "virtualbox": (socket.socket, "bind", errno.EPERM),
}
COMMANDS = ["cluster", "doctor", "get n", "list", "locks", "set --new n 1", "status"]


@pytest.fixture
def data():
    with tempfile.TemporaryDirectory(prefix="s") as folder:
        yield Path(folder).resolve() / "data"  # short, so that the socket belongs in it


def refuse(monkeypatch, owner, name: str, number: int, below: Path) -> None:
    real = getattr(owner, name)

    def refusing(*args, **more):
        if any(str(each).startswith(str(below)) for each in args):
            raise OSError(number, os.strerror(number))
        return real(*args, **more)

    monkeypatch.setattr(owner, name, refusing)


def raft(data: Path) -> closing[RaftBackend]:
    return closing(RaftBackend(Params("raft", timeout=FOR_EVER, options={"DATA_DIR": data})))


@pytest.mark.parametrize("share", SHARES)
def test_files_of_the_other_side_are_left_alone(data, monkeypatch, share):
    data.mkdir()
    theirs = dict.fromkeys((LOCK_FILE, "node.sock", "node.sqlite3"), "theirs")
    for name, text in theirs.items():
        (data / name).write_text(text)
    refuse(monkeypatch, *SHARES[share], data)
    held = set(HostLock.held)
    for _ in range(2):  # the first attempt keeps no lock
        with pytest.raises(SharedFolder):
            HostLock.take(data)
    assert {path.name: path.read_text() for path in data.iterdir()} == theirs
    assert HostLock.held == held


def contents(folder):
    """Each file's inode and bytes. A socket has none."""
    return {path.name: (path.stat().st_ino, path.is_file() and path.read_bytes()) for path in folder.iterdir()}


@pytest.fixture
def live_folder(data):
    """The files of a running node, as the other side of a share sees them: without their locks."""
    with raft(data.with_name("live")) as backend, socket.socket(socket.AF_UNIX) as listening:
        backend.execute([Add("n", 5)])
        shutil.copytree(backend.options.data_dir, data, ignore=shutil.ignore_patterns(SOCKET))
        listening.bind(str(data / SOCKET))
        yield data


@pytest.fixture
def site(data, settings):
    settings.DREF_BACKEND = {"BACKEND": "raft", "TIMEOUT": FOR_EVER, "OPTIONS": {"DATA_DIR": data}}
    yield
    backends.reset()


@pytest.mark.django_db
@pytest.mark.parametrize("command", [*COMMANDS, "cluster recover --yes"])
def test_command_names_the_remedy_and_changes_no_byte(live_folder, site, monkeypatch, command):
    before = contents(live_folder)
    assert before.keys() >= {"node.sqlite3", "node.sqlite3-wal", SOCKET}
    refuse(monkeypatch, *SHARES["virtiofs"], live_folder)
    done = dref(*command.split())
    assert done.code
    assert "`export DREF_DATA_DIR=" in done.out + done.err
    assert "lsof" not in done.out + done.err
    assert contents(live_folder) == before


@pytest.mark.django_db
@pytest.mark.parametrize("command", COMMANDS)
def test_command_names_the_remedy_after_a_refused_first_start(data, site, monkeypatch, command):
    refuse(monkeypatch, *SHARES["wsl"], data)
    with pytest.raises(SharedFolder):
        HostLock.take(data)
    done = dref(*command.split())
    assert done.code
    assert "`export DREF_DATA_DIR=" in done.out + done.err
    assert sorted(contents(data)) == [".gitignore", LOCK_FILE]


def test_dedicated_node_does_not_ask_the_other_side_to_stop(live_folder, monkeypatch):
    refuse(monkeypatch, *SHARES["wsl"], live_folder)
    with raft(live_folder) as backend:
        attachment = backend.attach()
        wait_until(lambda: attachment.refusal, "the refusal", PATIENCE)
        attachment.take_over()
        for _ in range(2):  # two turns of its loop, in which it would make its first claim
            attachment.caller.put(Question(Ask.STATUS)).result(PATIENCE)
        assert not (live_folder / CLAIM_FILE).exists()


def test_suggested_line_works_in_a_shell(data, monkeypatch):
    project = data.with_name("Zoë's $hop")
    refuse(monkeypatch, *SHARES["wsl"], project)
    with pytest.raises(SharedFolder) as refusal:
        HostLock.take(project / "d")
    line = str(refusal.value).split("`")[1]
    printed = subprocess.check_output(["sh", "-c", f'{line}; printf %s "$DREF_DATA_DIR"'], env={"HOME": "/home/zoe"})
    assert printed.decode() == "/home/zoe/dref-data/Zoë's $hop"


def test_calls_fail_at_once_and_work_when_the_folder_does(data, monkeypatch):
    with raft(data) as backend:
        with monkeypatch.context() as share:
            refuse(share, *SHARES["wsl"], data)
            for _ in range(2):
                with pytest.raises(Unavailable, match=r"`export DREF_DATA_DIR=~/dref-data/s\w+`.*Nothing was changed"):
                    backend.execute([Add("n", 1)])
        wait_until(lambda: backend.attach().hosts, "the node", PATIENCE)
        assert backend.execute([Add("n", 1)])[0].data == 1


async def test_async_call_fails_too(data, monkeypatch):
    refuse(monkeypatch, *SHARES["virtiofs"], data)
    with raft(data) as backend, pytest.raises(Unavailable, match="DREF_DATA_DIR"):
        await backend.aexecute([Add("n", 1)])


def test_policy_that_allows_only_the_real_socket_is_no_share(data, monkeypatch):
    refuse(monkeypatch, socket.socket, "bind", errno.EACCES, data / TRIAL_SOCKET)
    with raft(data) as backend:
        assert backend.execute([Add("n", 1)])[0].data == 1


def test_long_path_needs_no_socket_in_the_folder(data, monkeypatch):
    refuse(monkeypatch, *SHARES["wsl"], data)
    with raft(data / ("x" * LONGEST_PATH)) as backend:
        assert backend.execute([Add("n", 1)])[0].data == 1
