"""Makes the snapshots of a Redis server fail, and succeed again."""

import shutil

from redis import ResponseError

from tests.backends.redis.conftest import command
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until


def fail_to_save(server):
    """Makes a snapshot fail, as a full disk does: a folder takes the place of its file."""
    (server.dir / "dump.rdb").unlink(missing_ok=True)
    (server.dir / "dump.rdb").mkdir()
    command(server, "CONFIG", "SET", "save", "3600 1")
    wait_until(lambda: starts_a_snapshot(server), "a snapshot to start", PATIENCE)
    wait_until(lambda: last_snapshot(server) == "err", "the snapshot to fail", PATIENCE)


def starts_a_snapshot(server):
    """Asks for a snapshot. The server refuses while it sends one to a new replica."""
    try:
        command(server, "BGSAVE", "SCHEDULE")
    except ResponseError as error:
        if "already in progress" not in str(error):
            raise
        return False
    return True


def save_again(server):
    shutil.rmtree(server.dir / "dump.rdb")
    command(server, "SAVE")


def last_snapshot(server):
    return command(server, "INFO", "persistence")["rdb_last_bgsave_status"]
