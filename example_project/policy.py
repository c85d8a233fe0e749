"""Visitors may watch what their pages show. The script of the dashboard may also follow the chat, click and switch."""

from typing import Any

from dref_django.live.policy import COMPARE_AND_SET, FOLLOW, INCREMENT, WATCH, AsRendered

PUBLIC = "demo."
CHANGES = {(INCREMENT, "demo.clicks"), (COMPARE_AND_SET, "demo.maintenance")}


class DemoPolicy(AsRendered):
    needs_middleware = False  # the shop has no tenants

    def allows(self, user: Any, ref_name: str, action: str) -> bool:
        if (action, ref_name) in CHANGES:
            return True
        if action == WATCH and ref_name.startswith(PUBLIC):
            return True
        return super().allows(user, ref_name, action)

    def allows_prefix(self, user: Any, prefix: str, action: str) -> bool:
        return action == WATCH and prefix.startswith(PUBLIC)

    def allows_log(self, user: Any, log_name: str, action: str) -> bool:
        return action == FOLLOW and log_name == "demo.chat"
