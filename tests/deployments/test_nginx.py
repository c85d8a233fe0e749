"""The nginx configuration of docs/operations/deployment.md, on a real nginx."""

import json
from contextlib import closing
from http.client import HTTPConnection
from urllib.request import urlopen

import pytest
from websockets.exceptions import InvalidStatus
from websockets.sync.client import connect

from dref_django import Counter
from dref_django.live.page_counts import counts
from tests.support.live_site import documented_nginx, live_site
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until


@pytest.fixture
def nginx(django_db_blocker):
    with live_site(django_db_blocker, serves_static=False) as site, documented_nginx(site) as started:
        yield started


def websocket(nginx, origin):
    return connect(f"ws://127.0.0.1:{nginx.port}/dref/ws/", origin=origin, open_timeout=PATIENCE, proxy=None)


def follows_a_change(messages):
    values = (message for message in messages if message.get("name") == "test.visits")
    first = next(values)
    Counter("test.visits").set(7)
    return next(values)["version"] > first["version"]


def test_websocket_passes_and_other_origins_do_not(nginx):
    with websocket(nginx, nginx.url.rstrip("/")) as page:
        page.send(json.dumps({"type": "watch", "names": ["test.visits"]}))
        assert follows_a_change(map(json.loads, iter(lambda: page.recv(PATIENCE), None)))
    with pytest.raises(InvalidStatus, match="403"), websocket(nginx, "http://other.example"):
        pass


def test_events_are_not_buffered_and_the_stream_ends_with_its_page(nginx):
    with closing(HTTPConnection("127.0.0.1", nginx.port, timeout=PATIENCE)) as page:
        page.request("GET", "/dref/events/?name=test.visits")
        with page.getresponse() as stream:
            assert follows_a_change(json.loads(line[5:]) for line in stream if line.startswith(b"data:"))
            assert counts("default").sockets == 1
    wait_until(lambda: counts("default").sockets == 0, "the stream to end", PATIENCE)


def test_scripts_are_served_and_pages_of_another_origin_may_load_them(nginx):
    for port, allowed in ((nginx.port, None), (nginx.second_port, "*")):
        with urlopen(f"http://127.0.0.1:{port}/static/dref_django/dref.js", timeout=PATIENCE) as script:
            assert script.headers["Access-Control-Allow-Origin"] == allowed
