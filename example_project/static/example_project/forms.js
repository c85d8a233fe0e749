/* Sends forms in the background, or over the page's own connection, and shows the answer. Live tags show the change. */

import { compareAndSet, DRefError, increment, status, watch } from "../dref_django/dref.js";

const TIMEOUT = 15000; // milliseconds
const NOT_SENT = "Not sent: this page's process is down. Start it again, or use another port.";
const NO_ANSWER = "No answer from this page's process. Check whether it worked before you try again.";

const answer = document.getElementById("answer");
const shop = { closed: false, version: 0 };

/** What a form with that `data-change` does over the page's own connection. */
const changes = {
  click: () => increment("demo.clicks"),
  maintenance: () => compareAndSet("demo.maintenance", shop.version, !shop.closed),
};

function tell(text, isGood = false) {
  answer.textContent = text;
  answer.classList.toggle("bad", !isGood);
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

async function post(form, button) {
  const body = new FormData(form, button);
  const wasDown = status.state === "reconnecting";
  try {
    const headers = { "X-Requested-With": "fetch" };
    const response = await fetch(form.action, { method: "POST", body, headers, signal: AbortSignal.timeout(TIMEOUT) });
    const isOurs = response.headers.get("Content-Type")?.startsWith("text/plain");
    tell(isOurs ? await response.text() : `That failed with status ${response.status}. Reload the page.`, response.ok);
    const { text } = form.elements;
    if (response.ok && text?.value === body.get("text")) form.reset();
  } catch (error) {
    // A process that died or froze during the request may have saved the change.
    tell(wasDown && error.name !== "TimeoutError" ? NOT_SENT : NO_ANSWER);
  }
}

// On the document, because blocks add forms.
document.addEventListener("submit", async (event) => {
  event.preventDefault();
  tell("");
  if (!(await settled(event.target.dataset.change))) await post(event.target, event.submitter);
});
answer.addEventListener("click", () => tell(""));

watch("demo.maintenance", (closed, { version, deleted }) => {
  Object.assign(shop, { closed, version: deleted ? 0 : version });
  document.getElementById("maintenance")?.setAttribute("aria-checked", String(closed));
});
