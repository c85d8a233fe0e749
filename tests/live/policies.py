"""A policy that allows every ref and prefix."""

from typing import Any

from dref_django.live.policy import Policy


class Open(Policy):
    def allows(self, user: Any, ref_name: str, action: str) -> bool:
        return True

    def allows_prefix(self, user: Any, prefix: str, action: str) -> bool:
        return True
