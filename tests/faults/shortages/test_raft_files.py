"""A Raft node's files stay usable after a shortage of descriptors or disk space."""

import sys
from contextlib import closing

import pytest

from dref_django.backends.raft.disk.storage import Storage
from dref_django.backends.raft.node.pins import pinned

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's mknod and file locks")


def test_root_frees_the_lock_of_the_host_without_descriptors(exit_code, tmp_path):
    program = f"""
        from pathlib import PosixPath
        from dref_django.backends.raft.node.host_lock import HostLock
        os.geteuid = lambda: 0
        held = HostLock.take({tmp_path!r})
        with no_descriptors():
            held.release()
        assert HostLock.take({tmp_path!r})
    """
    assert exit_code(program) == 0


@on_linux
def test_data_opens_after_a_takeover_that_ran_out_of_descriptors(exit_code, tmp_path):
    path = str(tmp_path / "node.sqlite3")
    with closing(Storage.open(path, "shop")) as storage:
        storage.note("kept", b"yes")
    program = f"""
        import sys
        from dref_django.backends.raft.disk.storage import Storage, StorageError
        with contextlib.ExitStack() as shortage, contextlib.suppress(StorageError):
            sys.addaudithook(lambda event, args: "-wal', 'a" in str(args) and shortage.enter_context(no_descriptors()))
            Storage.open({path!r}, "shop")
            raise SystemExit("the shortage never began")
    """
    assert exit_code(program) == 0
    with closing(Storage.open(path, "shop")) as storage:
        assert storage.noted("kept") == b"yes"


def test_disk_that_fills_at_the_first_start_leaves_no_file(exit_code, tmp_path):
    program = f"""
        import resource, sqlite3
        from dref_django.backends.raft.disk.storage import Storage, StorageError

        class Filling(sqlite3.Connection):
            def execute(self, sql, *args):
                result = super().execute(sql, *args)
                if sql == "COMMIT":
                    shortage.enter_context(limited(resource.RLIMIT_FSIZE, 4096))
                return result

        sqlite3.Connection = Filling
        with contextlib.ExitStack() as shortage, contextlib.suppress(StorageError):
            Storage.open("{tmp_path}/node.sqlite3", "shop")
    """
    assert exit_code(program) == 0
    assert list(tmp_path.iterdir()) == []


@on_linux
def test_node_without_descriptors_keeps_the_lock_of_a_command_that_still_runs(exit_code, tmp_path):
    program = f"""
        from dref_django.backends.raft.node.pins import is_pinned
        with no_descriptors():
            assert is_pinned("{tmp_path}", 7)
    """
    with pinned(tmp_path, 7):
        assert exit_code(program) == 0
