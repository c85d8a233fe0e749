"""A host that serves votes before it has used a ref. Commands, checks, tests and scripts start no node."""

import json
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from dref_django.backends import Params
from dref_django.backends.raft.backend import RaftBackend
from dref_django.core.commands import Add
from tests.deployments.servers import SiteProcess
from tests.support.forked import module, run
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import free_port

WSGI = "django.core.wsgi:get_wsgi_application()"
ASGI = "tests.deployments.asgi:application"
GUNICORN = f"gunicorn {WSGI} -b 127.0.0.1:{{port}} --no-control-socket"
UWSGI = f"uwsgi --module {WSGI} --http-socket 127.0.0.1:{{port}} --master --die-on-term --enable-threads"
CELERY = "celery -A tests.deployments.tasks worker --concurrency 1 --without-gossip --without-mingle --pool"
SERVERS = {
    "gunicorn": GUNICORN,
    "gunicorn preload": f"{GUNICORN} --preload",
    "gunicorn preload gevent": f"{GUNICORN} --preload --worker-class gevent",
    "uwsgi": UWSGI,
    "uwsgi fork hooks": f"{UWSGI} --py-call-uwsgi-fork-hooks --import uwsgidecorators",
    "uwsgi lazy-apps": f"{UWSGI} --lazy-apps",
    "uvicorn": f"uvicorn {ASGI} --port {{port}} --lifespan off",
    "daphne": f"daphne -b 127.0.0.1 -p {{port}} {ASGI}",
    "celery prefork": f"{CELERY} prefork",
    "celery threads": f"{CELERY} threads",
}
RELOADED = ("gunicorn", "gunicorn preload", "uwsgi")


class Idle(SiteProcess):
    """A server that gets no request."""

    url = ""

    def _answers(self) -> bool:
        return True


@pytest.fixture
def backend(tmp_path: Path) -> dict[str, Any]:
    """The first of two hosts, so that nothing can be written without its vote."""
    ports = [free_port(), free_port()]
    options = {"NODES": [f"127.0.0.1:{port}" for port in ports], "SECRET": "known to both hosts"}
    return {"BACKEND": "raft", "OPTIONS": {**options, "PORT": ports[0], "DATA_DIR": str(tmp_path / "node")}}


@pytest.fixture
def other_host(backend: dict[str, Any], tmp_path: Path) -> Iterator[RaftBackend]:
    port = int(backend["OPTIONS"]["NODES"][1].rpartition(":")[2])
    options = {**backend["OPTIONS"], "PORT": port, "DATA_DIR": tmp_path / "other"}
    with closing(RaftBackend(Params(timeout=PATIENCE, options=options))) as other:
        yield other


@pytest.mark.parametrize("name", SERVERS)
def test_server_votes_without_a_request(
    name: str, backend: dict[str, Any], site_database: dict[str, str], other_host: RaftBackend
) -> None:
    with Idle(SERVERS[name], backend, site_database) as server:
        assert other_host.execute([Add("n", 1)])[0].data == 1
        if name in RELOADED:
            workers = set(server.pids) - {server.pid}
            for pid in workers if name == "uwsgi" else [server.pid]:  # the master of pyuwsgi cannot execute itself
                os.kill(pid, signal.SIGHUP)
            wait_until(lambda: not workers & set(server.pids), "the old workers to end", PATIENCE)
            assert other_host.execute([Add("n", 1)])[0].data == 2
        assert "Traceback" not in server.log_tail(1000)


REQUEST = """
from django.core.wsgi import get_wsgi_application
from django.test import RequestFactory
from dref_django.fields import stop_mirrors
application = get_wsgi_application()
stop_mirrors()  # the site has mirrored fields, whose flusher would use the backend
application(RequestFactory().get("/nothing/").environ, lambda *response: None)
"""
SAY_THREADS = """
import atexit, threading
from dref_django.core.process import lifecycle  # its exit handler, which stops the node, runs after ours
atexit.register(lambda: print("\\nstarted:", any(each.name == "dref-raft" for each in threading.enumerate())))
from dref_django import Counter
declared = Counter("declared")
"""


def starts_a_node(program: str, backend: dict[str, Any], site_database: dict[str, str], tmp_path: Path) -> bool:
    environment = {
        **os.environ,
        **site_database,
        "PYTHONPATH": os.pathsep.join(filter(None, sys.path)),
        "DJANGO_SETTINGS_MODULE": "tests.deployments.settings",
        "DREF_SITE_BACKEND": json.dumps(backend),
        "DREF_SITE_DIR": str(tmp_path),
    }
    done = run(SAY_THREADS + program, env=environment)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()[-1] == "True"


def test_any_other_server_starts_its_node_with_the_first_request(
    backend: dict[str, Any], site_database: dict[str, str], tmp_path: Path
) -> None:
    assert starts_a_node(REQUEST, backend, site_database, tmp_path)


@pytest.mark.parametrize("options", [{"NODES": []}, {"ROLE": "client"}], ids=["one host", "client"])
def test_server_whose_vote_nobody_needs_starts_nothing(
    options: dict[str, Any], backend: dict[str, Any], site_database: dict[str, str], tmp_path: Path
) -> None:
    backend["OPTIONS"] |= options
    assert not starts_a_node(REQUEST, backend, site_database, tmp_path)


NO_SERVERS = {
    "import of wsgi.py": "from django.core.wsgi import get_wsgi_application\nget_wsgi_application()",
    "import of the tasks": "import tests.deployments.tasks",
    "gunicorn --check-config": module("gunicorn", "--check-config", WSGI),
    "test client": "import django, django.test\ndjango.setup()\ndjango.test.Client().get('/nothing/')",
    "server in a test": f"import django.test.runner, django.test.utils as u\nu.setup_test_environment()\n{REQUEST}",
    "check": module("django", "check"),
}


@pytest.mark.parametrize("name", NO_SERVERS)
def test_what_does_not_serve_starts_nothing(
    name: str, backend: dict[str, Any], site_database: dict[str, str], tmp_path: Path
) -> None:
    assert not starts_a_node(NO_SERVERS[name], backend, site_database, tmp_path)
    assert not (tmp_path / "node").exists()


@pytest.mark.parametrize("command", ["check --deploy --fail-level CRITICAL", "migrate"])
@pytest.mark.parametrize("is_alone", [True, False], ids=["one host", "several"])
def test_commands_of_an_image_build_create_no_data(
    command: str, is_alone: bool, backend: dict[str, Any], site_database: dict[str, str], tmp_path: Path
) -> None:
    backend["TIMEOUT"] = 1  # no other host runs
    at_once = "from dref_django.backends.raft.client import attachment\nattachment.SHORT_LIVED_WAIT = 0\n"
    if is_alone:
        backend["OPTIONS"]["NODES"] = []
    Path(site_database["DREF_TEST_SQLITE"]).unlink()
    starts_a_node(at_once + module("django", *command.split()), backend, site_database, tmp_path)
    assert not (tmp_path / "node").exists()
