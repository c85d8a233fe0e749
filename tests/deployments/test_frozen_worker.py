"""A worker that is frozen between requests, behind a network that forgets idle connections, as on AWS Lambda."""

import os
import signal
import time
from urllib.parse import urlsplit

import pytest

from dref_django import Flag
from dref_django.core import freezes
from tests.deployments.servers import WebServer
from tests.support.kinds import installed, make
from tests.support.proxy import TcpProxy


@pytest.mark.parametrize("backend", ["redis", "postgres"], indirect=True)
def test_first_request_after_a_thaw_obeys_the_kill_switch(backend, site_database, request):
    kind = backend["BACKEND"]
    url = request.getfixturevalue(f"{kind}_server").url
    with TcpProxy("127.0.0.1", urlsplit(url).port) as proxy:
        environment = {**site_database, f"DREF_TEST_{kind.upper()}_URL": proxy.through(url)}
        if kind == "redis":
            backend["OPTIONS"]["URL"] = proxy.through(url)
        with WebServer("gunicorn sync", backend, environment, workers=1) as server:
            before = server.get("/peek/")
            assert before["on"] is False

            os.kill(before["pid"], signal.SIGSTOP)
            try:
                assert proxy.isolate(b"") > 0
                with installed(make(kind, request, prefix=backend["KEY_PREFIX"])):
                    Flag("maintenance").set(True)
                time.sleep(freezes.MAX_AGE + 1)  # the freeze itself
            finally:
                os.kill(before["pid"], signal.SIGCONT)

            assert server.get("/peek/") == {**before, "on": True}
            proxy.cut()
