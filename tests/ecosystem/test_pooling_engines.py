"""The postgres backend on database engines that have their own pool. Those pools are global, so each has a process."""

import pytest
from django.db import connections

from tests.backends.identity.preloading import count_sessions_of_two_workers
from tests.core.preloaded_scheduler import check_that_workers_share_no_connection
from tests.support.patience import PATIENCE
from tests.support.processes import run_python

GEVENTPOOL = {
    "ENGINE": "django_db_geventpool.backends.postgresql_psycopg3",
    "OPTIONS": {"MAX_CONNS": 2, "REUSE_CONNS": 2},
}
CONNECTION_POOL = {"ENGINE": "dj_db_conn_pool.backends.postgresql", "POOL_OPTIONS": {"POOL_SIZE": 2, "MAX_OVERFLOW": 0}}
PROGRAM = """
if {is_green}:
    from gevent import monkey
    monkey.patch_all()
import sys, django
from django.conf import settings

sys.path.append({folder!r})
settings.configure(INSTALLED_APPS=["dref_django"], DREF_BACKEND={backend!r}, DATABASES={{"default": {database!r}}})
django.setup()
from tests.ecosystem.pooled_site import main
main({together})
"""
LOGIN_IN_POOL = """
from django_db_geventpool.backends.postgresql_psycopg3 import base

class DatabaseWrapper(base.DatabaseWrapper):
    class pool_class(base.PostgresConnectionPool):
        def create_connection(self):
            return self.connect(**self.kwargs | {"user": %r})
"""
LOGIN_IN_ENGINE = """
from dj_db_conn_pool.backends.postgresql import base

class DatabaseWrapper(base.DatabaseWrapper):
    def get_new_connection(self, params):
        return super().get_new_connection(params | {"user": %r})
"""


@pytest.fixture
def database(own_postgres_tables):
    return {key: connections.settings[own_postgres_tables][key] for key in ("NAME", "USER", "PASSWORD", "HOST", "PORT")}


def serve(database, folder, together=2):
    backend = {"BACKEND": "postgres", "TIMEOUT": PATIENCE / 2}
    is_green = "POOL_OPTIONS" not in database
    program = PROGRAM.format(
        is_green=is_green, folder=str(folder), backend=backend, database=database, together=together
    )
    run_python(program, silent=False)  # the pools leave their connections open at exit


@pytest.mark.parametrize("engine", [GEVENTPOOL, CONNECTION_POOL], ids=["geventpool", "connection-pool"])
def test_backend_works_while_requests_hold_the_whole_pool(engine, database, tmp_path):
    serve(database | engine, tmp_path)


@pytest.mark.parametrize(
    ("engine", "source", "together"),
    [(GEVENTPOOL, LOGIN_IN_POOL, 2), (CONNECTION_POOL, LOGIN_IN_ENGINE, 1)],
    ids=["geventpool", "connection-pool"],
)
def test_subclass_provides_the_login(engine, source, together, database, tmp_path):
    (tmp_path / "own_engine").mkdir()
    (tmp_path / "own_engine/base.py").write_text(source % database["USER"])
    serve(database | engine | {"ENGINE": "own_engine", "USER": "nobody"}, tmp_path, together)


@pytest.mark.parametrize("backend", ["redis", "postgres"])
def test_workers_inherit_no_pooled_connection_from_the_check_of_the_store(backend, database, redis_server, tmp_path):
    options = {"redis": {"URL": redis_server.url}, "postgres": {}}[backend]
    assert count_sessions_of_two_workers(tmp_path, database | CONNECTION_POOL, backend, options) == 2


def test_workers_inherit_no_pooled_connection_from_a_schedule(database, tmp_path):
    check_that_workers_share_no_connection(tmp_path, database | CONNECTION_POOL)
