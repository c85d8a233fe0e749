"""The demo on a machine whose HTTP requests go through a proxy."""

import os

from tests.support import forked
from tests.support.dead_server import DEAD_PORT


def test_demo_reaches_its_own_processes_without_the_proxy():
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    environment["http_proxy"] = f"http://127.0.0.1:{DEAD_PORT}"
    done = forked.run(forked.module("tests.example_project.small_demo"), env=environment)
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("the page\n")
