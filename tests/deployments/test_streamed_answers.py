"""However a streamed answer of the manual ends, no permit stays taken, and its tokens are counted exactly.

`THOROUGH=1` runs each server on every backend, and adds gunicorn's threads.
"""

import gzip
import http.client
import itertools
import zlib
from contextlib import closing, contextmanager

import pytest

from tests.deployments.servers import WebServer
from tests.support.effort import THOROUGH
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

pytestmark = [pytest.mark.trial, pytest.mark.posix]

WSGI = "gunicorn django.core.wsgi:get_wsgi_application() -b 127.0.0.1:{port} --no-control-socket"
COMMANDS = {
    "uvicorn": "uvicorn django.core.asgi:get_asgi_application --factory --port {port} --lifespan off",
    "gunicorn sync": f"{WSGI} --workers 2 --preload",
    "gunicorn gthread": f"{WSGI} --threads 4",
}
ALL_ROWS = list(itertools.product(COMMANDS, ["redis", "postgres", "raft"]))
ROWS = [("uvicorn", "raft"), ("gunicorn sync", "redis")]
"""A nearby Redis usually gets the correction before a disconnect cancels it, even without `shield()`."""


class StreamingServer(WebServer):
    def __init__(self, command, backend, environment):
        super().__init__(command, backend, environment)
        self.command = COMMANDS[command]
        self.environment["DJANGO_SETTINGS_MODULE"] = "tests.deployments.streaming_settings"
        self._protocol = "asgi" if command == "uvicorn" else "wsgi"

    @contextmanager
    def answer(self, view, user, then, words=1):
        """Yields the response, and then disconnects."""
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE)) as connection:
            url = f"/{self._protocol}/{view}/?user={user}&then={then}&words={words}"
            connection.request("GET", url, headers={"Accept-Encoding": "gzip"})
            with connection.getresponse() as response:
                assert response.status == 200, self.log_tail(60)
                yield response

    def state(self, user):
        return self.get(f"/state/?user={user}")


def first_bytes(response, count):
    text, stream = b"", zlib.decompressobj(31)
    while len(text) < count and (chunk := response.read1()):
        text += stream.decompress(chunk)
    return text[:count]


def read_to_the_end(server, view, user):
    with server.answer(view, user, "end") as response:
        assert gzip.decompress(response.read()) == b"word" * 3


def stop_in_the_middle(server, view, user, words=1):
    with server.answer(view, user, "more", words) as response:
        assert first_bytes(response, 8) == b"word" * 2
        state = server.state(user)
        if view == "guarded":
            assert state["permits"] == 1
        else:
            assert state["counted"] == 2000


def stop_with_full_buffers(server, view, user):
    stop_in_the_middle(server, view, user, words=4_000_000)


def close_after_the_last_chunk(server, view, user):
    for _ in range(10):  # the disconnect races with the end of the generator
        with server.answer(view, user, "end") as response:
            assert first_bytes(response, 12) == b"word" * 3


def meet_an_error_of_the_model(server, view, user):
    with server.answer(view, user, "fail") as response, pytest.raises((http.client.IncompleteRead, ConnectionError)):
        response.read()


ENDINGS = [
    read_to_the_end,
    stop_in_the_middle,
    stop_with_full_buffers,
    close_after_the_last_chunk,
    meet_an_error_of_the_model,
]


def until_settled(server, view, user):
    def is_settled():
        state = server.state(user)
        return state["permits"] == 0 and (view == "guarded" or state["counted"] == state["produced"])

    wait_until(is_settled, f"the permit and the count of {user}", PATIENCE)


@pytest.mark.parametrize(("command", "backend"), ALL_ROWS if THOROUGH else ROWS, indirect=["backend"])
def test_every_ending_frees_the_permit_and_corrects_the_count(command, backend, site_database):
    with StreamingServer(command, backend, site_database) as server:
        for view in ("guarded", "metered"):
            for ending in ENDINGS:
                user = f"{view}-{ending.__name__}"
                ending(server, view, user)
                until_settled(server, view, user)
