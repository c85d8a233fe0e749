"""Workers that are forked while the threads of schedules and mirrors begin their work."""

import pytest

from tests.deployments.preloading import WORKERS, PreloadedSite, TlsRedis
from tests.support.effort import THOROUGH

STARTS = 20


@pytest.mark.trial
@pytest.mark.skipif(not THOROUGH, reason="runs with THOROUGH=1")
def test_every_preloaded_worker_can_open_a_tls_connection(tmp_path):
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "db")}
    with TlsRedis(appendonly=False) as redis:
        backend = {"BACKEND": "redis", "OPTIONS": {"URL": redis.tls_url}}
        for start in range(STARTS):
            site = PreloadedSite(backend, database)
            if start == 0:
                site.migrate()
            with site:
                try:
                    assert len(site.ask_each_worker()) == WORKERS
                finally:
                    site.kill()
