"""What `make dist` has built: the wheel works in fresh environments, and its README has no dead link."""

import email
import os
import re
import subprocess
import sys
import venv
import zipfile
from pathlib import Path
from typing import Final

import pytest
from readme_renderer import markdown

from tests.project.metadata import ROOT, extras
from tests.support.mysql_driver import build_flags

SMOKE: Final = Path(__file__).with_name("smoke.py")
FOR_DEVELOPMENT: Final = {"dev", "bench", "ecosystem", "docs", "dist"}
SERVERS: Final = {"redis": "redis_server", "postgres": "postgres_server"}

pytestmark = pytest.mark.timeout(600)  # a package index may be far away


@pytest.fixture(scope="module")
def wheel() -> Path:
    (built,) = (ROOT / "dist").glob("*.whl")
    return built


@pytest.mark.parametrize("extra", ["", *sorted(extras().keys() - FOR_DEVELOPMENT)])
def test_wheel_works_in_a_fresh_environment(
    extra: str, wheel: Path, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    url = request.getfixturevalue(SERVERS[extra]).url if extra in SERVERS else ""
    wanted = [f"{wheel}[{extra}]" if extra else str(wheel)]
    if extra == "postgres":
        wanted.append("psycopg[binary]")  # as the README says, where a host has no libpq
    venv.create(tmp_path / "fresh")
    python = tmp_path / "fresh/bin/python"
    install = [sys.executable, "-m", "uv", "pip", "install", "--python", str(python), "--quiet", *wanted]
    flags = build_flags() if extra == "mysql-tests" else {}
    subprocess.run(install, cwd=tmp_path, env=flags | os.environ, check=True)
    check(python, tmp_path, extra, url)


def test_docs_build_in_the_source_archive_with_only_their_extra(tmp_path):
    (archive,) = (ROOT / "dist").glob("*.tar.gz")
    subprocess.run(["tar", "-xf", archive, "--strip-components=1"], cwd=tmp_path, check=True)
    subprocess.run(["make", "docs", "VENV=.venv"], cwd=tmp_path, check=True)
    assert "dref_django.monitoring.metrics" in (tmp_path / "build/docs/reference/api.html").read_text()
    (manifest,) = tmp_path.glob("build/docs/_downloads/*/kubernetes.yaml")
    assert manifest.read_text() == (ROOT / "docs/operations/kubernetes.yaml").read_text()


def test_wheel_has_all_sql_and_lua_files(wheel):
    files = [path for path in (ROOT / "dref_django").rglob("*") if path.suffix in (".sql", ".lua")]
    assert files
    with zipfile.ZipFile(wheel) as archive:
        assert {path.relative_to(ROOT).as_posix() for path in files} <= set(archive.namelist())


def check(python: Path, where: Path, extra: str = "", url: str = "") -> None:
    command = [str(python), "-W", "error", str(SMOKE), extra, url]
    done = subprocess.run(command, cwd=where, env={}, capture_output=True, text=True, check=False)
    assert done.stdout == "works\n", done.stderr


def test_the_package_index_can_show_the_readme(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as files:
        (name,) = [name for name in files.namelist() if name.endswith(".dist-info/METADATA")]
        metadata = email.message_from_bytes(files.read(name))
    page = markdown.render(metadata.get_payload())
    assert page is not None
    assert "<table>" in page
    targets = re.findall(r'(?:href|src)="([^"]+)"', page)
    assert targets
    assert not [target for target in targets if not target.startswith(("https://", "#"))]
