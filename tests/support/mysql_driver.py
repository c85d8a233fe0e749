"""Installs the drivers of MySQL for the Python that runs this: `python -m tests.support.mysql_driver`.

mysqlclient has no wheels for Linux or macOS. What its build needs is installed in the same way as the servers.
"""

import os
import subprocess
import sys
import sysconfig
import tomllib
from pathlib import Path

from example_project.servers.programs import Program, install

ROOT = Path(__file__).resolve().parents[2]
PYTHON = f"python{sysconfig.get_python_version()}"


class PythonHeaders(Program):
    """The C headers of this Python, which Debian packages separately."""

    def find(self) -> Path | None:
        header = Path(sysconfig.get_path("include"), "Python.h")
        return header if header.exists() else None


COMPILER = Program(
    title="A C compiler",
    files=("gcc", "cc"),
    oldest=(4,),
    variable="DREF_TEST_COMPILER_PROGRAM",
    package="gcc",
    formula="gcc",
    is_at_conda_forge=False,
    version_option="-dumpversion",
)
HEADERS = PythonHeaders(
    title="The headers of Python",
    files=(),
    oldest=sys.version_info[:2],
    variable="",
    package=f"{PYTHON}-dev",
    formula=f"python@{sysconfig.get_python_version()}",
    is_at_conda_forge=False,
)
CLIENT_LIBRARY = Program(
    title="MariaDB Connector/C",  # it connects to both servers
    files=("mariadb_config", "mysql_config"),
    oldest=(3,),
    variable="DREF_TEST_MYSQL_CONFIG_PROGRAM",
    package="libmariadb-dev",
    formula="mariadb",
    is_at_conda_forge=False,
)


def client_flags(option: str) -> str:
    return subprocess.check_output([CLIENT_LIBRARY.require(), option], text=True).strip()


def build_flags() -> dict[str, str]:
    """The environment variables with which mysqlclient builds without pkg-config."""
    return {"MYSQLCLIENT_CFLAGS": client_flags("--cflags"), "MYSQLCLIENT_LDFLAGS": client_flags("--libs")}


def main() -> None:
    for needed in (COMPILER, HEADERS, CLIENT_LIBRARY):
        install(needed)
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    packages = project["optional-dependencies"]["mysql-tests"]
    # Not the project with that extra, so that no other package changes while other tests use the environment.
    pip = [sys.executable, "-m", "pip", "install", "--quiet", *packages, "--constraint", ".ci/constraints.txt"]
    sys.exit(subprocess.call(pip, cwd=ROOT, env={**build_flags(), **os.environ}))


if __name__ == "__main__":
    main()
