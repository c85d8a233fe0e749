"""A fixture for the clock by which rights expire."""

import pytest

HOUR = 3600
"""Seconds for which a token for anybody lasts."""


@pytest.fixture
def now(monkeypatch):
    """The time by which rights are signed and checked."""
    now = [1_800_000_000]
    monkeypatch.setattr("django.core.signing.time", type("time", (), {"time": lambda: now[0]}))
    return now
