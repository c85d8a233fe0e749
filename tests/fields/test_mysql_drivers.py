"""Values, polls and `track()` behave the same with each way of connecting to MySQL."""

import json

import pytest

from tests.backends.identity.preloading import count_sessions_of_two_workers
from tests.support import forked
from tests.support.on_mysql import new_database

pytestmark = pytest.mark.only_mysql  # not `trial`, which CI would run on MariaDB only

DRIVERS = ["mysqlclient", "pymysql", "connector"]
CONNECTOR_OPTIONS = {"collation": "utf8mb4_general_ci"}  # MariaDB lacks this driver's default
CONNECTOR = {"ENGINE": "mysql.connector.django", "OPTIONS": CONNECTOR_OPTIONS}
ENGINES = {
    "connector": CONNECTOR,
    "connector-pool": CONNECTOR | {"OPTIONS": CONNECTOR_OPTIONS | {"pool_size": 3, "autocommit": True}},
    "connection-pool": {"ENGINE": "dj_db_conn_pool.backends.mysql"},
}


def run(scenario, driver):
    database = new_database() | ENGINES.get(driver, {})
    done = forked.run(forked.module("tests.fields.drivers.program", scenario, driver, json.dumps(database)))
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.parametrize("driver", [*DRIVERS, "connection-pool"])
def test_commit_whose_reply_is_lost_keeps_its_assigned_value(driver):
    assert run("lose_reply_to_commit", driver) == ["sold", 0]


@pytest.mark.parametrize("driver", [*DRIVERS, "connection-pool"])
def test_commit_that_the_server_refuses_reverts_its_assigned_value(driver):
    assert run("refuse_commit", driver) == ["for sale", 1]


@pytest.mark.parametrize("driver", DRIVERS)
def test_locked_table_of_a_policy_is_not_a_denial(driver):
    assert run("poll_before_and_during_lock", driver) == [200, 503]


def test_track_sees_writes_with_labels():
    assert run("count_labelled_writes", "django-mysql") == {"plain": 2, "two": 2, "stars": 2}


@pytest.mark.parametrize("pool", ["connection-pool", "connector-pool"])
def test_workers_inherit_no_pooled_connection_from_the_check_of_the_store(pool, redis_server, tmp_path):
    database = new_database() | ENGINES[pool]
    assert count_sessions_of_two_workers(tmp_path, database, "redis", {"URL": redis_server.url}) == 2
