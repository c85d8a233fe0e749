import pytest

from dref_django.live.polling import timeouts, watch_list
from tests.live.sources.columns.conftest import database, tickets_changed  # noqa: F401
from tests.support.kinds import installed, make
from tests.support.patience import PATIENCE
from tests.tracking.conftest import own_tracking  # noqa: F401


@pytest.fixture(autouse=True)
def _site(settings, monkeypatch):
    settings.ROOT_URLCONF = "tests.live.polling.client"
    monkeypatch.setattr(timeouts, "TIMEOUT", PATIENCE)
    monkeypatch.setattr(timeouts, "_retry_at", {})
    watch_list.denial_log.__init__()


@pytest.fixture
def shared_backend(request):
    with installed(make("redis", request)) as backend:
        yield backend
