"""A task's time limit costs the pool no connection, even while the worker keeps the exception."""

import time

import pytest

from tests.support.patience import PATIENCE
from tests.support.strikes import at_each_point


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # psycopg warns of a connection that is only dropped
def test_next_statement_gets_the_only_connection(make_backend):
    def trial(strike):
        kept.append(strike)
        with strike:
            pool.execute("SELECT 1", (), time.monotonic() + PATIENCE)
        assert pool.execute("SELECT 2", (), time.monotonic() + PATIENCE) == [(2,)]

    kept = []
    pool = make_backend(POOL_SIZE=1).pool
    at_each_point(trial)
