"""Runs `manage.py dref mirror --status`, and reads its output."""

from typing import Any

from tests.fields.mirror.databases import ON_SERVER
from tests.management.conftest import Outcome, dref


def status(*arguments: str) -> Outcome:
    return dref("mirror", "--status", f"--database={ON_SERVER}", *arguments)


def of_score(*arguments: str) -> dict[str, Any]:
    """What it says of `shop.Article.score`."""
    (record,) = [each for each in status("--json", *arguments).records if each["field"] == "shop.Article.score"]
    return record
