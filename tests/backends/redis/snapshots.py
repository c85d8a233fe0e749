"""Makes the snapshots of a Redis server fail, and succeed again."""

import shutil

from tests.backends.redis.conftest import command
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until


def fail_to_save(server):
    """Makes a snapshot fail, as a full disk does: a folder takes the place of its file."""
    (server.dir / "dump.rdb").unlink(missing_ok=True)
    (server.dir / "dump.rdb").mkdir()
    command(server, "CONFIG", "SET", "save", "3600 1")
    command(server, "BGSAVE", "SCHEDULE")
    wait_until(lambda: last_snapshot(server) == "err", "the snapshot to fail", PATIENCE)


def save_again(server):
    shutil.rmtree(server.dir / "dump.rdb")
    command(server, "SAVE")


def last_snapshot(server):
    return command(server, "INFO", "persistence")["rdb_last_bgsave_status"]
