"""Anybody may watch the demo's refs and who is there, follow its chat, click, and switch the shop; nothing else."""

from __future__ import annotations

from typing import Any

from dref_django.live.policy import COMPARE_AND_SET, FOLLOW, INCREMENT, JOIN, PRESENCE, WATCH, Policy

PUBLIC = "demo."
ROOM = "demo"
WRITING = "demo.writing"
"""Where a page is while somebody writes a message on it."""
CHANGES = {(INCREMENT, "demo.clicks"), (COMPARE_AND_SET, "demo.maintenance")}


class DemoPolicy(Policy):
    def allows(self, user: Any, ref_name: str, action: str) -> bool:
        if action == PRESENCE:
            return ref_name in {ROOM, WRITING}
        if action == JOIN:
            return ref_name == WRITING
        if (action, ref_name) in CHANGES:
            return True
        return action == WATCH and ref_name.startswith(PUBLIC)

    def allows_prefix(self, user: Any, prefix: str, action: str) -> bool:
        return action == WATCH and prefix.startswith(PUBLIC)

    def allows_log(self, user: Any, log_name: str, action: str) -> bool:
        return action == FOLLOW and log_name == "demo.chat"
