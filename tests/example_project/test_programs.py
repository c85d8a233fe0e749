"""How the servers' programs are found or installed. Scripts stand in for the package managers of other machines."""

import io
import os
import shutil
import sysconfig

import pytest

from example_project.servers import programs
from tests.support import mysql_driver

COPY, MAKE_FOLDER = shutil.which("cp"), shutil.which("mkdir")
REDIS = programs.PROGRAMS["redis"]
MYSQL = programs.PROGRAMS["mysql"]


class Terminal(io.StringIO):
    def isatty(self):
        return True


class Machine:
    def __init__(self, root):
        self.root, self.bin, self.log = root, root / "bin", root / "log"
        self.bin.mkdir()
        self.log.touch()

    def has(self, name, script):
        (self.bin / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.bin / name).chmod(0o755)

    def has_installer(self, name, into=None, works=True):
        into = into or self.bin
        self.has("packaged", "echo Redis server v=7.0.15")
        install = f"{MAKE_FOLDER} -p '{into}'; {COPY} '{self.bin}/packaged' '{into}/redis-server'"
        self.has(name, f"echo {name} $1 >> '{self.log}'; {install if works else 'exit 1'}")

    @property
    def calls(self):
        return self.log.read_text().splitlines()


@pytest.fixture
def machine(tmp_path, monkeypatch):
    machine = Machine(tmp_path)
    monkeypatch.setenv("PATH", str(machine.bin))
    monkeypatch.delenv(REDIS.variable, raising=False)
    monkeypatch.setattr(programs, "OWN", tmp_path / "own")
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    machine.has("sudo", '"$@"')
    return machine


def test_installed_valkey_is_used_and_a_redis_that_is_too_old_is_not(machine):
    machine.has("redis-server", "echo Redis server v=5.0.7")
    machine.has("valkey-server", "echo Valkey server v=8.1.1")
    machine.has_installer("micromamba")
    programs.provide("redis")
    assert (REDIS.find(), machine.calls) == (machine.bin / "valkey-server", [])


def test_conda_forge_comes_first_and_needs_no_question(machine):
    machine.has_installer("micromamba", into=programs.OWN / "redis-server/bin")
    machine.has_installer("apt-get")
    programs.provide("redis")
    assert programs.OWN in REDIS.find().parents
    assert machine.calls == ["micromamba create"]


def test_root_goes_on_to_apt_unasked_when_conda_forge_fails(machine, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    machine.has_installer("micromamba", works=False)
    machine.has_installer("apt-get")
    programs.provide("redis")
    assert machine.calls == ["micromamba create", "apt-get update", "apt-get install"]


@pytest.mark.parametrize("installer", ["apt-get", "brew"])
def test_other_users_are_asked_first(machine, monkeypatch, installer):
    machine.has_installer(installer)
    for answer in (Terminal("\n"), Terminal("no\n"), Terminal(""), io.StringIO("y\n")):
        monkeypatch.setattr("sys.stdin", answer)
        with pytest.raises(SystemExit, match=r"^Install Redis 6\.2 or newer"):
            programs.provide("redis")
    assert machine.calls == []
    monkeypatch.setattr("sys.stdin", Terminal(" Yes\n"))
    programs.provide("redis")
    assert machine.calls[-1] == f"{installer} install"


@pytest.fixture
def without_mysql(machine, monkeypatch):
    monkeypatch.delenv(MYSQL.variable, raising=False)
    monkeypatch.setattr(programs, "OFF_PATH", ())


@pytest.mark.usefixtures("without_mysql")
def test_mysqld_of_mariadb_does_not_count_as_mysql(machine):
    machine.has("mysqld", "echo $0 Ver 10.11.19-MariaDB-0+deb12u1")
    assert MYSQL.find() is None
    machine.has("mysqld", "echo $0 Ver 8.4.2")
    assert MYSQL.find() == machine.bin / "mysqld"
    machine.has("mysqld", "echo $0 Ver 5.7.44")
    assert MYSQL.find() is None


@pytest.mark.usefixtures("without_mysql")
def test_mysql_is_not_sought_at_debian(machine, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    machine.has_installer("apt-get")
    with pytest.raises(SystemExit, match="conda-forge") as advice:
        programs.provide("mysql")
    assert "apt-get" not in str(advice.value)
    assert machine.calls == []


def test_missing_headers_of_python_are_installed(machine, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(sysconfig, "get_path", lambda name: str(machine.root))
    machine.has("apt-get", f"""echo "$@" >> '{machine.log}'; : > '{machine.root}/Python.h'""")
    programs.install(mysql_driver.HEADERS)
    assert machine.calls[-1].endswith(f" python{sysconfig.get_python_version()}-dev")


def test_mistyped_variable_is_named(machine, monkeypatch):
    monkeypatch.setenv(REDIS.variable, str(machine.root / "nowhere"))
    with pytest.raises(SystemExit, match=REDIS.variable):
        programs.provide("redis")
