"""gunicorn's `--preload` and uWSGI's `gevent-monkey-patch` patch a process that has already loaded the backend."""

import subprocess
import sys

from tests.support.children import ROOT
from tests.support.patience import PATIENCE


def test_greenlet_that_connects_beside_another_gets_connection_created(postgres_tables):
    command = [sys.executable, "-m", "tests.backends.postgres.late_gevent", postgres_tables]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=PATIENCE)
    assert (done.stdout, done.returncode) == ("2\n", 0), done.stderr
