"""A program that installs its own backend, and has no Django settings."""

import os
import subprocess
import sys

from tests.support.patience import PATIENCE


def test_lost_lock_cancels_its_body_and_an_absent_value_can_be_shown():
    env = {name: value for name, value in os.environ.items() if name != "DJANGO_SETTINGS_MODULE"}
    command = [sys.executable, "-m", "tests.core.without_settings"]
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=2 * PATIENCE, check=False)
    assert done.stdout.splitlines() == ["cancelled", "lost", "shown"], done.stderr
