"""A site under Datadog's real agent, in a process of its own. The agent sends nothing: its traces stay in memory."""

import json
import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.patience import PATIENCE
from tests.support.processes import ROOT

AGENT = Path(sys.prefix) / "ddtrace"
SWITCHED_OFF = """
    AGENTLESS_ENABLED CRASHTRACKING_ENABLED CRASHTRACKING_ERRORS_INTAKE_ENABLED FEATURE_FLAGS_ENABLED FFE_INTAKE_ENABLED
    INSTRUMENTATION_TELEMETRY_ENABLED PROFILING_ENABLED REMOTE_CONFIGURATION_ENABLED RUNTIME_METRICS_ENABLED
    SYMBOL_DATABASE_UPLOAD_ENABLED TRACE_COMPUTE_STATS TRACE_GIT_METADATA_ENABLED TRACE_HEALTH_METRICS_ENABLED
    TRACE_STARTUP_LOGS TRACE_STATS_COMPUTATION_ENABLED
"""


@pytest.fixture(scope="module")
def seen(tmp_path_factory):
    """What `datadog_site.py` has observed. It inherits no variable that could name an account or a real agent."""
    assert AGENT.exists(), "`make ecosystem` installs ddtrace"
    folder = tmp_path_factory.mktemp("datadog")
    with socket.socket() as traces, socket.socket(type=socket.SOCK_DGRAM) as metrics:
        traces.bind(("127.0.0.1", 0))
        metrics.bind(("127.0.0.1", 0))
        environment = {
            **{f"DD_{name}": "false" for name in SWITCHED_OFF.split()},
            "DD_DOGSTATSD_DISABLE": "true",
            "DD_DOGSTATSD_URL": f"udp://127.0.0.1:{metrics.getsockname()[1]}",
            "DD_TRACE_AGENT_URL": f"http://127.0.0.1:{traces.getsockname()[1]}",
            "DD_UNLOAD_MODULES_FROM_SITECUSTOMIZE": "0",  # beside gevent, it would load asyncio twice
            "HOME": str(folder),
            "PYTHONPATH": os.pathsep.join([str(ROOT), str(AGENT)]),
        }
        command = [sys.executable, "-c", "import ddtrace.auto, tests.ecosystem.datadog_site as site; site.main()"]
        done = subprocess.run(
            command, cwd=folder, env=environment, capture_output=True, text=True, timeout=3 * PATIENCE, check=False
        )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout.splitlines()[-1])


def test_each_request_is_one_trace(seen):
    assert seen["roots"] == [["django.request", "GET shop/"]] * 2


def test_our_handler_serves_and_sets_middleware_up_once(seen):
    assert (seen["page"], seen["middleware"]) == ("has the request", 1)


def test_raft_makes_no_traces(seen):
    assert [text for text in seen["traces of writes"] if "INTO log" in text or "UPDATE state" in text] == []


@pytest.mark.parametrize("kind", ["as_view", "async as_view", "method_decorator", "function", "bound method"])
def test_decorators_guard_what_the_agent_has_wrapped(seen, kind):
    assert seen["guards"][kind] == {
        "lock": ["guarded", "guarded"],
        "once": ["guarded", None],
        "limit": ["ran", 429],
        "transaction": ["guarded", "guarded"],
        "flag_required": ["ran", 404],
    }


def test_default_name_of_a_lock_is_the_same_as_without_the_agent(seen):
    assert seen["names"] == ["tests.ecosystem.datadog_site.job"]


def test_wrapped_schedule_and_callback_run(seen):
    assert seen["ran"] == ["callback", "schedule"]


def test_lock_above_a_wrapped_schedule_raises(seen):
    assert "does not guard tests.ecosystem.datadog_site.nightly" in seen["refusal"]
