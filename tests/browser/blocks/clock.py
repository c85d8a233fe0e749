"""A page whose clock stands still until a test advances it, for timed blocks."""

SCRIPT = """
Object.assign(window, { now: Date.now(), requests: 0, running: 0, attempts: 0 });
Date.now = () => now;
const later = setTimeout, cancel = clearTimeout, plans = new Set();
window.setTimeout = (call, ms, ...more) => {
  if (call.name === "review") return later(call, 10);
  if (call.name !== "refresh") return later(call, ms, ...more);
  const id = later(async () => { running++; plans.delete(id); await call(...more); running--; attempts++; }, 10);
  plans.add(id);
  return id;
};
window.clearTimeout = (id) => { plans.delete(id); cancel(id); };
window.XMLHttpRequest = class extends XMLHttpRequest {
  send() { requests++; super.send(); }
};
// Timeouts fire in order, so these come after the page's own. A block that has to wait keeps making attempts.
window.advance = async (seconds) => {
  const before = { requests, attempts };
  now += 1000 * seconds;
  do await new Promise((done) => later(done, 25));
  while (running || (plans.size && attempts < before.attempts + 3));
  return requests - before.requests;
};
"""


def stop_clock(page):
    page.call("Page.addScriptToEvaluateOnNewDocument", source="{" + SCRIPT + "}")


def advance(page, seconds):
    """Returns the number of refreshes that the page has requested because of it."""
    return page.evaluate(f"advance({seconds})")
