"""Promises of SECURITY.md about a node's files."""

import os
import stat

from dref_django import Counter
from dref_django.backends import Params
from dref_django.backends.raft.backend import RaftBackend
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
