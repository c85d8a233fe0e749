/* Sends forms in the background, or over the page's own connection, and shows the answer. Live tags show the change. */

import { compareAndSet, DRefError, increment, status, watch } from "../dref_django/dref.js";

// Milliseconds.
const TIMEOUT = 15000;
const SHOWN = 8000; // for which a message stays
const DOUBLE_CLICK = 800;

const NO_ANSWER = "No answer from this page's process. Check whether it worked before you try again.";

const answer = document.getElementById("answer");
const notSent = document.getElementById("not-sent");
const keys = new Map(); // by a form's action: the idempotency key that has had no answer yet
const busy = new Set(); // actions
let expiry = 0;
const shop = { closed: false, version: 0 };

/** What a form with that `data-change` does over the page's own connection. */
const changes = {
  click: () => increment("demo.clicks"),
  maintenance: () => compareAndSet("demo.maintenance", shop.version, !shop.closed),
};

function tell(message, isGood = false) {
  answer.replaceChildren(...(message ? [message] : []));
  answer.classList.toggle("bad", !isGood);
  clearTimeout(expiry);
  expiry = setTimeout(() => answer.replaceChildren(), SHOWN);
}

/** Returns whether that settled it; else the form is posted. */
async function settled(name) {
  if (!changes[name] || status.state !== "connected") return false;
  try {
    await changes[name]();
    return true;
  } catch (error) {
    if (!(error instanceof DRefError)) throw error;
    if (error.code === "outcome-unknown") tell(NO_ANSWER);
    return error.code !== "forbidden" && error.code !== "unavailable";
  }
}

/** Returns whether the server has answered. If not, the change may or may not have been made. */
async function post(form, body) {
  const wasDown = status.state === "reconnecting";
  try {
    const headers = { "X-Requested-With": "fetch" };
    const response = await fetch(form.action, { method: "POST", body, headers, signal: AbortSignal.timeout(TIMEOUT) });
    const isOurs = response.headers.get("Content-Type")?.startsWith("text/plain");
    tell(isOurs ? await response.text() : `That failed with status ${response.status}. Reload the page.`, response.ok);
    const { text } = form.elements;
    if (response.ok && text?.value === body.get("text")) form.reset();
    return isOurs;
  } catch (error) {
    // A process that died or froze during the request may have saved the change.
    tell(wasDown && error.name !== "TimeoutError" ? notSent.content.cloneNode(true) : NO_ANSWER);
    return false;
  }
}

/**
 * Posts a form that must take effect once. The server ignores a repeated key, so the key stays until the server has
 * answered. The form is busy until then, and at least for the length of a double click.
 */
async function postOnce(form, body) {
  const { action } = form;
  if (busy.has(action)) return;
  busy.add(action);
  form.ariaBusy = "true";
  if (!keys.has(action)) keys.set(action, crypto.randomUUID());
  body.set("key", keys.get(action));
  tell("");
  const [isAnswered] = await Promise.all([post(form, body), new Promise((done) => setTimeout(done, DOUBLE_CLICK))]);
  if (isAnswered) keys.delete(action);
  busy.delete(action);
  form.ariaBusy = null;
}

// On the document, because blocks add forms.
document.addEventListener("submit", async (event) => {
  event.preventDefault();
  const body = new FormData(event.target, event.submitter);
  if (body.has("key")) return postOnce(event.target, body);
  tell("");
  if (!(await settled(event.target.dataset.change))) await post(event.target, body);
});

// A message about a process that was down ends when the page is live again.
let wasLive = false;
document.addEventListener("dref:status", () => {
  const isLive = status.state === "connected";
  if (isLive && !wasLive && answer.textContent.startsWith("Not sent")) tell("");
  wasLive = isLive;
});

watch("demo.maintenance", (closed, { version, deleted }) => {
  Object.assign(shop, { closed, version: deleted ? 0 : version });
  document.getElementById("maintenance")?.setAttribute("aria-checked", String(closed));
});
