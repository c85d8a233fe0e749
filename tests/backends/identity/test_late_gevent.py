"""After a late patch by gevent, the check for data loss shares Django's connections with the requests."""

import json
import subprocess
import sys

from tests.support.children import ROOT
from tests.support.patience import PATIENCE


def test_failed_check_is_logged_and_breaks_no_later_request(site):
    (site.folder / "db.sqlite3").touch()
    command = [sys.executable, "-m", "tests.backends.identity.late_gevent", json.dumps(site.settings)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=PATIENCE)
    assert (done.stdout, done.returncode) == ("started\n", 0), done.stderr
    assert "can only be used in that same thread" in done.stderr
