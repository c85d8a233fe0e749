"""Runs the demo's `main()` against a small web server, because Django's processes take seconds to start."""

import socketserver
import sys
import threading
from http.server import BaseHTTPRequestHandler
from unittest import mock

from example_project import demo
from tests.support.patience import PATIENCE


class Page(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"the page")


class SmallDemo(demo.Demo):
    def start(self):
        server = socketserver.TCPServer(("127.0.0.1", 0), Page)
        self.ports = [server.server_address[1]]
        threading.Thread(target=server.serve_forever, daemon=True).start()
        assert self._answers(self.addresses[0])
        return self


def print_page(started):
    print(demo.Visitor(started.addresses[0]).load())


if __name__ == "__main__":
    with mock.patch.multiple(demo, Demo=SmallDemo, check=print_page, READY_TIMEOUT=PATIENCE / 2):
        sys.exit(demo.main(["--backend", "memory", "--check"]))
