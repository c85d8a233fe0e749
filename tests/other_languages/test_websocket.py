"""The guide's websocket client follows a value on a real server."""

import subprocess

from dref_django.backends import Params
from dref_django.backends.memory import MemoryBackend
from tests.live.serving import WINDOW
from tests.other_languages.manual import WATCH, replaced
from tests.support.children import Child, Conversation

SERVER = """
from tests.live.serving import serve

def set_values():
    for value in orders():
        DRef("test.visits").set(value)
        yield ""

serve(say, set_values())
"""
PRINT_JSON = "console.log = (...words) => process.stdout.write(JSON.stringify(words) + '\\n');"
PRINT_TYPES = "socket.on('message', (data) => console.log(JSON.parse(data).type));"


def test_client_follows_snapshots_and_splices_and_answers_pings(service):
    with Child(SERVER, MemoryBackend(Params())) as server:
        (port,) = server.hears("listens")
        code = replaced(WATCH, "wss://shop.example", f"ws://127.0.0.1:{port}")
        code = replaced(code, "https://shop.example", f"http://127.0.0.1:{port}")
        code = replaced(code, '"visits"', '"test.visits"')
        service.write_text(PRINT_JSON + code + PRINT_TYPES)
        process = subprocess.Popen(["node", service], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        with Conversation(process) as client:
            assert client.hears("test.visits") == [None]
            # Each value fills the window, so the server sends the next one only after a pong.
            for letter in "abc":
                for end, kind in [("1", "snapshot"), ("2", "splice")]:
                    value = letter * WINDOW + end
                    server.tell(value)
                    assert client.hears("test.visits") == [value]
                    client.hears(kind)
