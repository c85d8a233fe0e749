"""Processes of one host come and go: no write is lost, no lock is lost or stays taken, and no child hangs."""

import pytest

from tests.backends.raft.busy_host.trial import ROOT, run
from tests.releases.stores import RELEASES, unpack

pytestmark = pytest.mark.trial


def test_busy_host(tmp_path):
    seen = run(tmp_path, seed=1, steps=30)
    assert all(seen[each] for each in ("exit", "kill", "fork", "command", "takeover"))


def test_busy_host_is_safe_beside_the_last_release(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)  # or each process compiles the release again
    release = unpack(RELEASES[-1], "package", tmp_path / "release")
    assert run(tmp_path, seed=2, steps=12, trees=(ROOT, release))["takeover"]
