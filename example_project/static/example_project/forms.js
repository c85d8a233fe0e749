/* Sends forms in the background, or over the page's own connection. The page hears of the change through the ref. */

import { compareAndSet, DRefError, increment, status, watch } from "../dref_django/dref.js";

const shop = { closed: false, version: 0 };

/** What a form with that `data-change` does over the page's own connection. */
const changes = {
  click: () => increment("demo.clicks"),
  maintenance: () => compareAndSet("demo.maintenance", shop.version, !shop.closed),
};

/** Returns whether that settled it; else the form is posted. */
async function settled(name) {
  if (!changes[name] || status.state !== "connected") return false;
  try {
    await changes[name]();
    return true;
  } catch (error) {
    if (!(error instanceof DRefError)) throw error;
    // Else somebody was faster, or the page will show what came of it.
    return error.code !== "forbidden" && error.code !== "unavailable";
  }
}

for (const form of document.querySelectorAll("form:not([data-reload])")) {
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    if (await settled(form.dataset.change)) return;
    const body = new FormData(form);
    for (const field of form.querySelectorAll("input:not([type=hidden])")) {
      field.value = "";
      field.dispatchEvent(new Event("input"));
    }
    const response = await fetch(form.action, { method: "POST", body, headers: { "X-Requested-With": "fetch" } });
    if (!response.ok) location.reload();
  });
}

watch("demo.maintenance", (closed, { version, deleted }) => {
  Object.assign(shop, { closed, version: deleted ? 0 : version });
  document.getElementById("maintenance")?.setAttribute("aria-checked", String(closed));
});
