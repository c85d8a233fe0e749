"""Reads the connection parameters of Django's database alias, also after the test runner has renamed the database."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.creation import TEST_DATABASE_PREFIX
from django.utils.connection import ConnectionDoesNotExist
from psycopg import ProgrammingError
from psycopg.conninfo import conninfo_to_dict

ENGINE_VENDOR: Final = "postgresql"
NOT_LIBPQ: Final = ("context", "cursor_factory", "prepare_threshold", "autocommit", "row_factory")
"""Parameters that Django passes to psycopg's connection, not to libpq."""


class Address:
    """The database of one alias of DATABASES. Raises ImproperlyConfigured if it is missing or not PostgreSQL."""

    def __init__(self, alias: str, listen_dsn: str, where: str) -> None:
        self.alias = alias
        self.pooled = bool(listen_dsn)
        """Whether connections go through a pooler, so that they cannot keep session state."""
        try:
            self._direct = conninfo_to_dict(listen_dsn)
        except ProgrammingError:  # its text may contain the password
            raise ImproperlyConfigured(
                f"{where}: OPTIONS['LISTEN_DSN'] is invalid. Write postgresql://user:password@host:5432/database."
            ) from None
        self._where = where
        self.found: Mapping[str, Any] | None = None
        """The settings of the alias, once they were looked up. Django changes them in place."""

    def settings(self) -> Mapping[str, Any]:
        try:
            settings: Mapping[str, Any] = connections.settings[self.alias]
        except (KeyError, ConnectionDoesNotExist):
            raise ImproperlyConfigured(
                f"{self._where}: DATABASES has no alias {self.alias!r}. Set OPTIONS['DATABASE_ALIAS'] to the alias of "
                "your PostgreSQL database."
            ) from None
        self.found = settings
        return settings

    def check_vendor(self) -> None:
        self.settings()
        vendor = connections[self.alias].vendor
        if vendor != ENGINE_VENDOR:
            raise ImproperlyConfigured(
                f"{self._where}: DATABASES[{self.alias!r}] is {vendor}, not PostgreSQL. Set OPTIONS['DATABASE_ALIAS'] "
                "to the alias of a PostgreSQL database, or choose another back end."
            )

    def params(self, timeout: float) -> dict[str, Any]:
        """libpq's parameters as Django would use them."""
        self.check_vendor()
        params = {
            key: value for key, value in connections[self.alias].get_connection_params().items()
            if key not in NOT_LIBPQ and value is not None
        }  # fmt: skip
        return {**_timeouts(timeout), **params}

    def direct_params(self, timeout: float) -> dict[str, Any]:
        """Like `params`, but uses LISTEN_DSN, if set, to bypass a pooler. In tests it names the test database."""
        if not self.pooled:
            return self.params(timeout)
        params: dict[str, Any] = {**_timeouts(timeout), **self._direct, "client_encoding": "UTF8"}
        name = self.settings()["NAME"]
        if self._is_test_name(name):
            params["dbname"] = name
        return params

    def role(self) -> str | None:
        """Django's `assume_role`."""
        role: str | None = self.settings().get("OPTIONS", {}).get("assume_role")
        return role

    def _is_test_name(self, name: str) -> bool:
        given = self.settings().get("TEST", {}).get("NAME")
        return name.startswith(TEST_DATABASE_PREFIX) or (bool(given) and name.startswith(given))


def _timeouts(timeout: float) -> dict[str, Any]:
    return {
        "application_name": "dref_django",
        "keepalives": 1,
        "keepalives_idle": 15,
        "keepalives_interval": 5,
        "keepalives_count": 3,
        "tcp_user_timeout": math.ceil(timeout * 2000),
    }
