"""A log handler or filter that raises loses its record, and nothing else."""

import json
import logging
import re
from pathlib import Path

import pytest

import dref_django
from dref_django import Counter, lock
from dref_django.backends import logger
from tests.backends.raft.clusters import BareNode, Cluster
from tests.support import forked
from tests.support.dead_server import DEAD_PORT
from tests.support.kinds import installed, make
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import RedisServer


@pytest.fixture
def run(tmp_path):
    """Runs a scenario of `failing_handler.py`, which must succeed although its handler has raised."""

    def run(scenario, backend="memory", **settings):
        configuration = json.dumps({"BACKEND": backend, "TIMEOUT": PATIENCE / 2, **settings})
        program = forked.module("tests.core.failing_handler", scenario, str(tmp_path), configuration)
        done = forked.run(program, timeout=2 * PATIENCE)
        assert done.returncode == 0, done.stderr
        assert "Exception in thread" not in done.stderr
        assert "HandlerError" in done.stderr

    return run


@pytest.mark.parametrize(
    "scenario",
    [
        "lost_lock",
        "renewal",
        "election",
        "callback",
        "consumer",
        pytest.param("schedule", marks=pytest.mark.trial),
        pytest.param("jobs_that_leave_a_transaction_open", marks=pytest.mark.trial),
        "partitions",
        "partitions_after_sys_exit",
        "buffered_counter",
        "mirrors",
        "metrics",
        "event_stream",
        "failing_filter",
        "closed_stderr",
    ],
)
def test_work_goes_on(run, scenario):
    run(scenario)


def test_listener_reconnects(run):
    with RedisServer(appendonly=False) as server:
        run("listener", "redis", HEARTBEAT=FOR_EVER, OPTIONS={"URL": server.url})


def test_fallbacks_work_during_an_outage(run):
    run("fallbacks", "redis", TIMEOUT=0.1, OPTIONS={"URL": f"redis://127.0.0.1:{DEAD_PORT}"})


def test_exit_goes_on_after_a_failed_flush(run, request):
    with installed(make("redis", request)) as backend:
        run("failed_flush_at_exit", "redis", KEY_PREFIX=backend.params.key_prefix, OPTIONS=dict(backend.params.options))
        with lock("import", timeout=0):
            assert Counter("views").get() == 1


@pytest.mark.trial
def test_raft_node_recovers_from_a_full_disk(run, tmp_path):
    run("full_disk", "raft", OPTIONS={"DATA_DIR": str(tmp_path / "node")})


@pytest.mark.trial
def test_raft_cluster_forms_and_survives_its_leader(tmp_path, monkeypatch):
    monkeypatch.setattr(BareNode, "module", "tests.core.failing_handler_node")
    with Cluster(tmp_path, bare=True) as cluster:
        nodes = cluster.start_all()
        wait_until(lambda: cluster.has_caught_up(3), "all nodes to vote", PATIENCE)
        leader = cluster.leader()
        nodes[leader].kill()
        assert cluster.leader() != leader
        with installed(cluster.client):
            assert Counter("visits").increment() == 1


def test_error_is_raised_inside_a_transaction(run):
    run("transactions")


def test_error_is_raised_in_a_test():
    with pytest.raises(TypeError):  # pytest's own handler reports a wrong format
        logger.warning("%s and %s", "one")


def test_every_module_uses_our_logger():
    """A child logger, such as `getLogger(__name__)`, would call the handlers without our wrapper."""
    levels = "debug|info|warning|error|exception|critical|log"
    other_logger = re.compile(rf'getLogger\((?!"django\.|"dref_django")|getChild\(|\blogging\.({levels})\(')
    modules = Path(dref_django.__file__).parent.rglob("*.py")
    assert [path for path in modules if other_logger.search(path.read_text())] == []


def test_record_names_the_caller(caplog):
    logger.log(logging.WARNING, "news of %s", "today")
    (record,) = caplog.records
    assert (record.name, record.pathname, record.funcName) == ("dref_django", __file__, "test_record_names_the_caller")
