"""Workers that are forked after our threads have used the database get connections of their own."""

import pytest
from django.db import connections

from tests.core.preloaded_scheduler import check_that_workers_share_no_connection


@pytest.mark.trial
def test_workers_share_no_connection_of_djangos_pool(own_postgres_tables, tmp_path):
    known = connections.settings[own_postgres_tables]
    database = {key: known[key] for key in ("ENGINE", "NAME", "USER", "PASSWORD", "HOST", "PORT")}
    check_that_workers_share_no_connection(tmp_path, database | {"OPTIONS": {"pool": {"min_size": 1, "max_size": 1}}})
