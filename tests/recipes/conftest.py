import secrets

import psycopg
import pytest
from psycopg import sql

from tests.recipes.project import running, write_project
from tests.settings import postgres_alias
from tests.support.kinds import SERVED, SHORT_NAMES, options_of
from tests.support.patience import PATIENCE


@pytest.fixture(scope="module", params=SERVED)
def workers(request, postgres_server, tmp_path_factory):
    """Six processes of the recipes' project, with its rows in PostgreSQL and its refs on each served backend."""
    kind, name = request.param, f"recipes_{secrets.token_hex(6)}"
    options = {} if kind == "postgres" else options_of(kind, request)
    backend = {"BACKEND": SHORT_NAMES.get(kind, kind), "KEY_PREFIX": name, "TIMEOUT": PATIENCE, "OPTIONS": options}
    folder = tmp_path_factory.mktemp("recipes")
    write_project(folder, {**postgres_alias(postgres_server.url), "NAME": name}, backend)
    with psycopg.connect(postgres_server.url, autocommit=True) as connection:
        connection.execute(sql.SQL("CREATE DATABASE {}").format(sql.Identifier(name)))
        try:
            with running(folder, 6) as processes:
                processes.one("""
                    from django.core.management import call_command
                    call_command("migrate", run_syncdb=True, verbosity=0)
                """)
                yield processes
        finally:
            connection.execute(sql.SQL("DROP DATABASE {} WITH (FORCE)").format(sql.Identifier(name)))
