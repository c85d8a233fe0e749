"""Runs tests on Windows: `python -m tests.windows`. Arguments replace the list of tests.

`DREF_TEST_POSTGRES_URL` must name a server. Without `DREF_TEST_REDIS_URL`, the tests that need Redis are skipped.
"""

import subprocess
import sys

from tests.compatibility import ROOT, run

TESTS = [
    "tests/testing/conformance/test_own_backends.py",
    "tests/backends/postgres/test_disconnects.py",
    "tests/backends/postgres/test_ended_sessions.py",
    "tests/backends/postgres/test_event_loops.py",
    "tests/backends/postgres/test_feed.py",
    "tests/backends/postgres/test_leases.py",
    "tests/backends/postgres/test_listener.py",
    "tests/backends/postgres/test_shared_statements.py",
    "tests/backends/postgres/test_waiting.py",
    "tests/backends/raft/test_loopback_port.py",
    "tests/backends/raft/test_processes.py",
    "tests/locks/test_async_code.py",
    "tests/locks/test_cancellation.py",
    "tests/locks/test_election.py",
    "tests/locks/leases/test_handover.py",
    "tests/locks/test_loss.py",
    "tests/locks/test_once.py",
    "tests/locks/leases/test_renewal.py",
    "tests/locks/test_semaphore.py",
    "tests/project/test_posix_names.py",
    "tests/project/test_windows_differences.py",
]
PACKAGES = """
    channels cronsim django django-redis freezegun hiredis hypothesis msgpack msgspec psycopg[binary,pool] pytest
    pytest-asyncio pytest-django pytest-timeout redis
""".split()  # noqa: SIM905
CONSTRAINTS = ["--constraint", ".ci/constraints.txt"]


def main():
    # The package is not installed there, so its plugin must be named.
    pytest = ["-m", "pytest", "-q", "-p", "dref_django.testing.pytest_plugin"]
    pytest += ["-m", "not posix and (windows or not trial)", *(sys.argv[1:] or TESTS)]
    run(sys.executable, "-m", "pip", "install", "--quiet", *CONSTRAINTS, *PACKAGES)
    return subprocess.call([sys.executable, *pytest], cwd=ROOT)


if __name__ == "__main__":
    sys.exit(main())
