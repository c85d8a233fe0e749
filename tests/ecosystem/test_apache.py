"""The configuration of docs/operations/deployment.md, under a real Apache with mod_wsgi."""

import json
import re
import shutil
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.ecosystem.apache import ROOT, Apache, make_environment
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until


@pytest.fixture
def apache() -> Iterator[Apache]:
    """Apache with the manual's lines. Its folder takes the place of `/srv/shop`."""
    (lines,) = re.findall(r"```apache\n(.*?)```", (ROOT / "docs/operations/deployment.md").read_text(), re.DOTALL)
    with closing(Apache()) as server:
        # A daemon process starts in its user's home directory, and `nobody` has none.
        lines = re.sub(r"WSGIDaemonProcess .*", r"\g<0> home=/", lines)
        server.site = lines.replace("/srv/shop", str(server.dir))
        make_environment(server.dir / "venv")
        (server.dir / "shop").mkdir()
        (server.dir / "shop/__init__.py").touch()
        shutil.copy(Path(__file__).with_name("apache_site.py"), server.dir / "shop/wsgi.py")
        yield server.start()
        print(server.errors)  # pytest shows it after a failure


def get(apache: Apache, path: str, **headers: str) -> str:
    with closing(HTTPConnection("127.0.0.1", apache.port, timeout=PATIENCE)) as connection:
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        body = response.read().decode()
    assert response.status == 200, body
    return body


def next_scheduler(apache: Apache, previous: int | None = None) -> int:
    """Waits until a process other than `previous` has run the job, and returns its id. Sends no request."""

    def others() -> set[int]:
        return {int(file.name.removeprefix("scheduler-")) for file in apache.dir.glob("scheduler-*")} - {previous}

    wait_until(lambda: bool(others()), "a job to run without a request", PATIENCE)
    (process,) = others()
    return process


def test_counts_schedules_and_tokens_work_through_a_graceful_restart(apache: Apache) -> None:
    first = next_scheduler(apache)
    for _ in range(5):
        get(apache, "/visit/")
    assert json.loads(get(apache, "/stored/")) == {"process": first, "visits": 0}

    apache.restart_gracefully()

    second = next_scheduler(apache, previous=first)
    assert json.loads(get(apache, "/stored/")) == {"process": second, "visits": 5}
    assert "dref_" in get(apache, "/metrics/", Authorization="Bearer open-sesame")
    assert "sub-interpreter" not in apache.errors
