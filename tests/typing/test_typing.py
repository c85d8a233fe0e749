"""What type checkers say of a project that uses every public name: its own mistakes, all of them, and nothing else."""

import importlib
import json
import os
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PROJECT = Path(__file__).parent / "project"
SHOP = PROJECT / "shop"

pytestmark = pytest.mark.timeout(600)  # without a cache, mypy reads all of Django first


def run(*command: str) -> str:
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join((str(ROOT), str(PROJECT)))}
    done = subprocess.run(
        [sys.executable, "-m", *command], cwd=PROJECT, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode in (0, 1), done.stdout + done.stderr
    return done.stdout


def mypy() -> dict[str, str]:
    cache = ROOT / ".mypy_cache" / "typing"
    output = run("mypy", "--config-file", "mypy.ini", "--cache-dir", str(cache), "--no-error-summary", "shop")
    return {found[1]: found[2] for found in re.finditer(r"^shop/(\S+?:\d+): error: (.*)", output, re.MULTILINE)}


def pyright() -> dict[str, str]:
    report = json.loads(run("pyright", "--project", ".", "--pythonpath", sys.executable, "--outputjson"))
    return {
        f"{Path(found['file']).name}:{found['range']['start']['line'] + 1}": found["message"]
        for found in report["generalDiagnostics"]
        if found["severity"] == "error"
    }


def marked(checker: str) -> set[str]:
    return {
        f"{path.name}:{number}"
        for path in SHOP.glob("*.py")
        for number, line in enumerate(path.read_text().splitlines(), 1)
        if checker in line.partition("# error: ")[2].split()
    }


@pytest.mark.trial
@pytest.mark.parametrize("checker", [mypy, pyright])
def test_reports_the_mistakes_of_the_project_and_nothing_else(
    checker: Callable[[], dict[str, str]],
) -> None:
    found = checker()
    wanted = marked(checker.__name__)
    assert {place: message for place, message in found.items() if place not in wanted} == {}
    assert wanted - found.keys() == set()


@pytest.mark.parametrize("module", ["dref_django", "dref_django.fields", "dref_django.testing"])
def test_the_project_uses_every_public_name(module: str) -> None:
    text = "\n".join(path.read_text() for path in SHOP.glob("*.py"))
    assert [name for name in importlib.import_module(module).__all__ if not re.search(rf"\b{name}\b", text)] == []
