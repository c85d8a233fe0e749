"""Fixtures of the deployments: the backend, and a database that the site's processes share."""

import secrets
import sqlite3
from pathlib import Path
from typing import Any

import pytest

from tests.support.patience import PATIENCE


@pytest.fixture(params=["redis", "postgres", "raft"])
def backend(request: pytest.FixtureRequest, tmp_path: Path) -> dict[str, Any]:
    """`DREF_BACKEND` for the site."""
    kind = request.param
    options: dict[str, Any] = {"DATA_DIR": str(tmp_path / "node")}
    if kind == "redis":
        options = {"URL": request.getfixturevalue("redis_server").url}
    elif kind == "postgres":
        options = {"DATABASE_ALIAS": request.getfixturevalue("postgres_tables")}
    return {"BACKEND": kind, "KEY_PREFIX": f"site-{secrets.token_hex(6)}", "OPTIONS": options, "TIMEOUT": PATIENCE / 2}


@pytest.fixture
def site_database(tmp_path: Path, backend: dict[str, Any]) -> dict[str, str]:
    """The environment in which the site's settings find a database with the one table that it reads."""
    path = tmp_path / "site.sqlite3"
    with sqlite3.connect(path) as database:
        database.execute("CREATE TABLE django_content_type (id INTEGER, app_label TEXT, model TEXT)")
    database.close()
    return {"DREF_TEST_SQLITE": str(path), "DREF_SITE_POSTGRES": backend["OPTIONS"].get("DATABASE_ALIAS", "")}
