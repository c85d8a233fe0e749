"""The backup of docs/operations/backups.md can be restored, and the manifest of raft.md fits the backend."""

from __future__ import annotations

import re

import pytest
import yaml

from dref_django import Counter, backends
from dref_django.backends.raft.options import DEFAULT_PORT, ENVIRONMENT
from tests.management.conftest import dref
from tests.support.examples import ROOT
from tests.support.patience import PATIENCE

PAGE = (ROOT / "docs/operations/raft.md").read_text()


def example(language: str, containing: str) -> str:
    blocks: list[str] = re.findall(rf"```{language}\n(.*?)```", PAGE, re.DOTALL)
    (found,) = [code for code in blocks if containing in code]
    return found


@pytest.mark.parametrize(
    ("backup", "restore"),
    [
        re.findall(r"manage.py dref ((?:backup|restore) .*)", (ROOT / "docs/operations/backups.md").read_text()),
        ("copy --from default --to backup --once", "copy --from backup --to default --once --overwrite"),
    ],
    ids=["a file", "the second cluster of older scripts"],
)
def test_backup_of_an_embedded_cluster_can_be_restored(backup, restore, settings, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    raft = {"BACKEND": "raft", "TIMEOUT": PATIENCE}
    second = {**raft, "OPTIONS": {"DATA_DIR": tmp_path / "backup", "NODES": [], "SERVICES": []}}
    settings.BASE_DIR, settings.DREF_BACKENDS = tmp_path, {"default": raft, "backup": second}
    settings.DREF_BACKEND = settings.DREF_TEST_BACKEND = None
    visits = Counter("visits")
    visits.set(7)
    assert dref(*backup.split()).code == 0
    visits.set(8)
    assert dref(*restore.split()).code == 0
    assert visits.get() == 7
    backends.reset()


def test_manifest_names_the_variables_and_the_port_that_the_back_end_reads() -> None:
    service, pods = yaml.safe_load_all(example("yaml", "StatefulSet"))
    (container,) = pods["spec"]["template"]["spec"]["containers"]
    variables = {each["name"]: each["value"] for each in container["env"]}
    assert variables.keys() <= set(ENVIRONMENT.values())
    assert variables[ENVIRONMENT["SERVICES"]] == service["metadata"]["name"] == pods["spec"]["serviceName"]
    assert {"containerPort": DEFAULT_PORT} in container["ports"]
    assert service["spec"]["selector"] == pods["spec"]["template"]["metadata"]["labels"]
    assert pods["spec"]["podManagementPolicy"] == "Parallel"
