"""The helpdesk behind gunicorn and uvicorn, and signed-in pages whose timers a test can skip."""

import json
import os
from contextlib import ExitStack, closing
from functools import cache
from pathlib import Path
from urllib.parse import urlencode

import pytest

from tests.support.kinds import make
from tests.support.patience import FOR_EVER
from tests.support.web_site import WebSite

LIMITS = {"POLL_INTERVAL": 0.1, "HEARTBEAT": FOR_EVER, "RECHECK": 1}
TRANSPORTS = {"poll": {"URL": ""}, "events": {"URL": "", "EVENTS_URL": "/dref/events/"}, "websocket": {}}
# `skip(seconds)` moves the clock, and ends each timeout that would end within that time.
PROBE = """{
Object.assign(window, { refreshes: 0, violations: [], statuses: [], timeouts: new Map() });
const later = setTimeout, cancel = clearTimeout;
window.setTimeout = (call, ms = 0, ...more) => {
  const run = () => (clearTimeout(id), call(...more));
  const id = later(run, ms);
  timeouts.set(id, { run, ms, name: call.name });
  return id;
};
window.clearTimeout = (id) => (timeouts.delete(id), cancel(id));
const now = Date.now;
let skipped = 0;
Date.now = () => now() + skipped;
window.skip = (seconds) => {
  skipped += 1000 * seconds;
  for (const [id, { run, ms }] of [...timeouts]) if (ms <= 1000 * seconds && timeouts.has(id)) run();
};
document.addEventListener("dref:refresh", () => refreshes++);
document.addEventListener("dref:status", ({ detail }) => statuses.push(detail));
document.addEventListener("securitypolicyviolation", (event) => violations.push(event.violatedDirective));
}"""


class Desk(WebSite):
    ready = "ready"
    command = "uvicorn helpdesk.desk:asgi --factory --port {port} --lifespan off"

    def __init__(self, transport, backend):
        super().__init__()
        self.transport = transport
        if transport == "poll":
            self.command = "gunicorn helpdesk.desk:wsgi() -b 127.0.0.1:{port} --workers 2 --preload --no-control-socket"
        settings = {"DREF_BACKEND": backend, "DREF_LIVE": LIMITS | TRANSPORTS[transport]}
        self.environment = {**os.environ, "SITE_SETTINGS": json.dumps(settings)}
        self._source = self.dir / "helpdesk" / "desk.py"
        self._source.parent.mkdir()
        self._source.with_name("__init__.py").touch()
        self._source.write_text(Path(__file__).with_name("desk.py").read_text())

    def set_tickets(self, *names):
        """Returns the new version of the counter that the blocks follow."""
        return self.get("set?" + urlencode({"name": names}, doseq=True))

    def deploy(self, old="", new=""):
        """Starts the server anew, with `new` in place of `old` in its source."""
        if self.running():
            self.kill()
        self._source.write_text(self._source.read_text().replace(old, new))
        self.start()

    def restore(self):
        if not self.running() or "LIVE = []" in self._source.read_text():
            self.deploy("LIVE = []", 'LIVE = ["name"]')


@pytest.fixture(scope="module")
def get_desk(request):
    with ExitStack() as stack:
        redis = stack.enter_context(closing(make("redis", request))).params
        backend = {"BACKEND": "redis", "KEY_PREFIX": redis.key_prefix, "OPTIONS": redis.options}

        @cache
        def get(transport):
            started = stack.enter_context(Desk(transport, backend))
            started.get("migrate")
            return started

        yield get


@pytest.fixture
def desk(get_desk, transport):
    running = get_desk(transport)
    running.restore()
    running.set_tickets("printer", "mouse")
    return running


@pytest.fixture
def visit(chrome, desk):
    with ExitStack() as stack:

        def opened(path):
            page = stack.enter_context(chrome.page())
            page.call("Page.addScriptToEvaluateOnNewDocument", source=PROBE)
            page.open(desk.url + "in")
            page.open(desk.url + path)
            page.wait_for_text("dref-status", "live")
            if path != "timed":
                assert page.evaluate("document.documentElement.dataset.drefTransport") == desk.transport
            return page

        yield opened
