"""A job of root beside the workers of another user. Without root there is one user, so fewer things can go wrong."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from dref_django.backends import Params
from dref_django.backends.raft.backend import RaftBackend
from dref_django.backends.raft.disk.directory import give_to_owner
from dref_django.backends.raft.node.host_lock import LONGEST_PATH, socket_path
from dref_django.core.commands import Add
from tests.backends.raft.clusters import Cluster
from tests.faults.driver import run_python
from tests.support.patience import PATIENCE

WORKER = os.geteuid() or 65534
"""The workers' user: `nobody` if the tests run as root."""
SECRET = "known to all processes"
AS_WORKER = f"""
import os
from dref_django.backends import Params
from dref_django.backends.raft.backend import RaftBackend
from dref_django.backends.raft.node.host_lock import HostLock
from dref_django.core.commands import Add
from pathlib import Path
os.setuid({WORKER})  # after the imports: this user may be unable to read the code
"""


@pytest.fixture
def project() -> Iterator[Path]:
    """Not `tmp_path`, which other users cannot enter."""
    with tempfile.TemporaryDirectory(prefix="dref-users-") as name:
        os.chown(name, WORKER, -1)
        yield Path(name)


def as_worker(source: str) -> str:
    return run_python(AS_WORKER + source, Cluster(Path(), size=0).environment(0)).strip()


def worker_counts(directory: Path) -> int:
    params = f"Params(timeout={PATIENCE / 2}, options={{'DATA_DIR': {str(directory)!r}, 'SECRET': {SECRET!r}}})"
    return int(as_worker(f"print(RaftBackend({params}).execute([Add('n', 1)])[0].data)"))


def job_at(directory: Path) -> closing[RaftBackend]:
    return closing(RaftBackend(Params(timeout=PATIENCE, options={"DATA_DIR": directory, "SECRET": SECRET})))


def owners(*paths: Path) -> set[int]:
    return {path.lstat().st_uid for path in paths}


@pytest.mark.parametrize("name", ["dref-data", "var/dref", "d" * LONGEST_PATH], ids=["plain", "nested", "long"])
def test_job_that_comes_first_leaves_everything_to_the_workers(project: Path, name: str) -> None:
    directory = project / name
    with job_at(directory) as job:
        job.execute([Add("n", 1)])
        assert owners(*project.rglob("*"), socket_path(directory)) == {WORKER}
        assert worker_counts(directory) == 2
    assert worker_counts(directory) == 3


@pytest.mark.parametrize("is_volume", [False, True], ids=["their folder", "a folder that all may write to"])
def test_workers_that_start_during_a_job_use_its_node(project: Path, is_volume: bool) -> None:
    directory = project / "dref-data"
    if is_volume:
        directory.mkdir()
        directory.chmod(0o777)
    assert worker_counts(directory) == 1
    with job_at(directory) as job:
        job.execute([Add("n", 1)])
        assert worker_counts(directory) == 3


def test_links_do_not_give_other_files_away(project: Path, tmp_path: Path) -> None:
    others = [tmp_path / "linked", project / "hard linked"]
    for other in others:
        other.touch()
    (project / "node.soft").symlink_to(others[0])
    (project / "node.hard").hardlink_to(others[1])
    give_to_owner(project)
    assert owners(*others) == {os.geteuid()}


def test_folder_that_a_worker_cannot_use_is_named_with_the_remedy(project: Path) -> None:
    directory = project / "dref-data"
    directory.mkdir(mode=0o500)
    said = as_worker(f"try:\n HostLock.take(Path({str(directory)!r}))\nexcept PermissionError as error:\n print(error)")
    assert f"chown -R USER {directory}" in said


def test_remedy_quotes_a_folder_with_a_space(project: Path) -> None:
    directory = project / "dref data"
    directory.mkdir(mode=0o500)
    said = as_worker(f"try:\n HostLock.take(Path({str(directory)!r}))\nexcept PermissionError as error:\n print(error)")
    assert f"chown -R USER '{directory}'" in said


def test_folder_that_a_worker_cannot_create_is_not_to_be_chowned(project: Path) -> None:
    (project / "code").mkdir(mode=0o555)
    directory = project / "code" / "dref-data"
    said = as_worker(f"try:\n HostLock.take(Path({str(directory)!r}))\nexcept PermissionError as error:\n print(error)")
    assert f"Create {directory} for the workers' user" in said


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can make a folder for another user")
def test_second_user_is_told_to_run_as_the_owner(project: Path) -> None:
    directory = project / "dref-data"
    directory.mkdir(mode=0o700)
    os.chown(directory, WORKER - 1, -1)
    said = as_worker(f"try:\n HostLock.take(Path({str(directory)!r}))\nexcept PermissionError as error:\n print(error)")
    assert f"Run this as its owner, user {WORKER - 1}." in said
