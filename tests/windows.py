"""Runs tests on Windows' own Python: `make windows`, or `python -m tests.windows` on Windows itself.

On Linux it installs Wine and that Python, and starts Redis and PostgreSQL outside Wine. On Windows,
`DREF_TEST_POSTGRES_URL` must name a server, and without `DREF_TEST_REDIS_URL` the tests that need Redis are skipped.
Arguments replace the list of tests.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from example_project.servers.programs import Program, install
from tests.compatibility import ROOT, run
from tests.support.servers import PostgresServer, RedisServer

TESTS = [
    "tests/backends/conformance/test_own_backends.py",
    "tests/backends/postgres/test_disconnects.py",
    "tests/backends/postgres/test_ended_sessions.py",
    "tests/backends/postgres/test_event_loops.py",
    "tests/backends/postgres/test_feed.py",
    "tests/backends/postgres/test_leases.py",
    "tests/backends/postgres/test_listener.py",
    "tests/backends/postgres/test_shared_statements.py",
    "tests/backends/postgres/test_waiting.py",
    "tests/backends/raft/portable",
    "tests/locks/test_async_code.py",
    "tests/locks/test_cancellation.py",
    "tests/locks/test_election.py",
    "tests/locks/test_handover.py",
    "tests/locks/test_loss.py",
    "tests/locks/test_once.py",
    "tests/locks/test_renewal.py",
    "tests/locks/test_semaphore.py",
    "tests/project/test_posix_names.py",
    "tests/project/test_windows_differences.py",
]
PACKAGES = """
    channels cronsim django django-redis freezegun hiredis hypothesis msgpack msgspec psycopg[binary,pool] pytest
    pytest-asyncio pytest-django pytest-timeout redis
""".split()  # noqa: SIM905
CONSTRAINTS = ["--constraint", ".ci/constraints.txt"]

VERSION = "3.11"
"""It has Windows' coarse clock. From 3.12 on, the module `platform` needs WMI, which Wine 8 lacks."""
HOME = ROOT / "build/windows"
PYTHON = HOME / "python/python.exe"
SITE_PACKAGES = HOME / "python/Lib/site-packages"
WINE = Program("Wine", ("wine",), (8,), "DREF_TEST_WINE_PROGRAM", "wine", "wine-stable", is_at_conda_forge=False)
WINE_SETTINGS = {
    "WINEPREFIX": str(HOME / "wine"),
    "WINEDEBUG": "-all",
    "WINEDLLOVERRIDES": "mscoree,mshtml=",  # or Wine offers to download them
    "PYTHONPYCACHEPREFIX": f"Z:{HOME}/compiled",  # pytest's compiled files contain paths, which Linux cannot use
}
WITHOUT_KEEPALIVE = "import _socket; del _socket.TCP_KEEPIDLE, _socket.TCP_KEEPINTVL, _socket.TCP_KEEPCNT\n"
"""Windows has had these options since 2017, and redis-py 8 sets them. Wine 8 refuses them."""
CLOCKS_APART = "import time; time.perf_counter = lambda read=time.perf_counter: read() + 86_400\n"
"""Our `clock()` is `perf_counter()` there. Code that compares it with `time.monotonic()` must fail."""


def in_wine(*command, **environ):
    """Runs a program, and returns its exit code. Wine cannot use every kind of stdout, so it gets a pipe."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as printer:
        return subprocess.call(
            [WINE.require(), *command],
            cwd=ROOT,
            env={**os.environ, **WINE_SETTINGS, **environ},
            stdin=subprocess.DEVNULL,
            stdout=printer.stdin,
            stderr=printer.stdin,
        )


def install_under_wine():
    install(WINE)
    stamp = HOME / ".installed"
    if not stamp.exists():
        if not shutil.which("micromamba"):
            sys.exit("make windows needs micromamba: https://mamba.readthedocs.io")
        shutil.rmtree(HOME, ignore_errors=True)
        where = ["--prefix", str(PYTHON.parent), "--override-channels", "--channel", "conda-forge"]
        run("micromamba", "create", "--quiet", "--yes", "--platform", "win-64", *where, f"python={VERSION}")
        if in_wine("winecfg", "-v", "win10"):
            sys.exit("Wine could not be set up.")
        stamp.touch()
    pip = [str(Path(sys.executable).with_name("uv")), "pip", "install", "--quiet", "--python", sys.executable]
    for_windows = ["--python-platform", "x86_64-pc-windows-msvc", "--python-version", VERSION, "--only-binary", ":all:"]
    run(*pip, *for_windows, "--target", str(SITE_PACKAGES), *CONSTRAINTS, *PACKAGES)
    (SITE_PACKAGES / "wine.pth").write_text(WITHOUT_KEEPALIVE + CLOCKS_APART)


def main():
    # The package is not installed there, so its plugin must be named.
    pytest = ["-m", "pytest", "-q", "-p", "dref_django.testing.pytest_plugin"]
    pytest += ["-m", "not posix and (windows or not trial)", *(sys.argv[1:] or TESTS)]
    if sys.platform == "win32":
        run(sys.executable, "-m", "pip", "install", "--quiet", *CONSTRAINTS, *PACKAGES)
        return subprocess.call([sys.executable, *pytest], cwd=ROOT)
    install_under_wine()
    with RedisServer(appendonly=False) as redis, PostgresServer(fsync=False) as postgres:
        return in_wine(PYTHON, *pytest, DREF_TEST_REDIS_URL=redis.url, DREF_TEST_POSTGRES_URL=postgres.url)


if __name__ == "__main__":
    sys.exit(main())
