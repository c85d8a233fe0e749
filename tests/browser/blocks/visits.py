"""Serves and opens pages with blocks, and changes the refs that they show."""

import json
from contextlib import ExitStack

import pytest

from dref_django import Counter, DRef
from dref_django.testing import isolate
from tests.browser.site import serving
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.tags.blocks import wait_until_near

pytestmark = pytest.mark.django_db(transaction=True)

LIVE = "document.documentElement.dataset.drefStatus === 'connected'"
STALE = "document.documentElement.dataset.drefStatus === 'stale'"
PLAIN = "{% dref_block changed %}<p id='text'>{{ text }}</p>{% enddref_block %}"
# Counts what a page has planned or asked for, and notes what its socket receives.
PROBE = """
window.busy = 0;
window.frames_ = [];
window.waits = [];
window.warned = [];
console.warn = (text) => warned.push(text);
const later = setTimeout;
window.setTimeout = (call, ms, ...more) => {
  if (call.name !== "refresh") return later(call, ms, ...more);
  busy++;
  waits.push(ms);
  return later(async () => { await call(...more); busy--; }, Math.min(ms, 400));
};
window.heard = async (name) => {
  const { watch } = await import("/static/dref_django/dref.js");
  while (!frames_.some((frame) => frame.includes(`dref.changed:${name}`))) await new Promise((go) => later(go, 20));
  return new Promise((told) => { const stop = watch(`dref.changed:${name}`, ({ version }) => told(version, stop())); });
};
window.WebSocket = class extends WebSocket {
  constructor(...given) {
    super(...given);
    window.socket_ = this;
    this.addEventListener("message", ({ data }) => frames_.push(data));
  }
};
"""


@pytest.fixture
def site():
    with isolate(), serving() as started:
        started.context = {"changed": Counter("changed"), "text": "first"}
        yield started


@pytest.fixture
def visit(site, chrome):
    with ExitStack() as stack:

        def opened(body=None, path="", until=LIVE):
            site.body = body or site.body
            for ref in site.context.values():
                if isinstance(ref, DRef):
                    wait_until_near(ref)
            page = stack.enter_context(chrome.page())
            page.call("Page.addScriptToEvaluateOnNewDocument", source=PROBE)
            page.open(site.address + path)
            page.wait_for(until)
            return page

        yield opened


def change(site, **context):
    site.context.update(context)
    site.context["changed"].increment()


def has_heard(page, ref, version):
    return page.evaluate(f"heard({json.dumps(ref.name)}).then((version) => [version === {version}, busy])")


def rest(ref, *pages):
    """Returns when all pages have heard of the ref's last version, and none has a refresh left to make."""

    def is_at_rest():
        version = ref.version()
        return all(has_heard(page, ref, version) == [True, 0] for page in pages) and ref.version() == version

    wait_until(is_at_rest, "the pages to come to rest", PATIENCE)
