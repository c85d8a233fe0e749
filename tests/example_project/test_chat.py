"""The example project's chat for the terminal, and its start in a container that cannot write."""

import os
import runpy
import sys
import tempfile

import pytest

from tests.example_project.terminal import ChatTerminal
from tests.support.processes import ROOT
from tests.support.servers import RedisServer

CHAT = [sys.executable, "-m", "django", "chat"]


@pytest.mark.trial
def test_terminals_exchange_messages_without_control_characters(tmp_path):
    with RedisServer(appendonly=False) as server:
        env = {**os.environ, "DJANGO_SETTINGS_MODULE": "example_project.settings", "DREF_DEMO_DIR": str(tmp_path)}
        env |= {"DREF_DEMO_BACKEND": "redis", "DREF_DEMO_URL": server.url}
        with ChatTerminal("Ann", CHAT, env) as ann:
            ann.type("first\x1b[2J")
            ann.wait_for("Ann: first [2J")
            with ChatTerminal("", CHAT, env) as guest:
                guest.wait_for("Ann: first")
                guest.type("second")
                ann.wait_for("Guest: second")
            assert ann.shown().startswith("Your name: ")


def test_settings_need_no_temporary_folder(tmp_path, monkeypatch):
    def find_none():
        raise FileNotFoundError("No usable temporary directory")

    monkeypatch.setenv("DREF_DEMO_DIR", str(tmp_path))
    monkeypatch.setattr(tempfile, "gettempdir", find_none)
    assert runpy.run_path(str(ROOT / "example_project/settings.py"))["DIRECTORY"] == tmp_path
