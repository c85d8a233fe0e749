/* The parts of the cluster's page that are more than an element of dref.js: the chat, and the map of processes. */

import { follow, watch } from "../dref_django/dref.js";

const find = (id) => document.getElementById(id);

/** An element with a text, and children. */
function make(tag, text = "", ...children) {
  const element = document.createElement(tag);
  if (text) element.textContent = text;
  element.append(...children);
  return element;
}

const log = find("log");
log.scrollTop = log.scrollHeight;

function showMessage(message, { gap }) {
  const atEnd = log.scrollTop + log.clientHeight >= log.scrollHeight - 8;
  const line = message
    ? make("li", "", make("b", message.by), " ", make("time", `${message.at} UTC`), make("span", message.text))
    : make("li", gap ? "Some messages are no longer available." : "A message cannot be shown.");
  find("silence")?.remove();
  find("chat").append(line);
  if (atEnd) log.scrollTop = log.scrollHeight;
}

// After the last message that the server has rendered; if there was none, all that have come since.
follow("demo.chat", showMessage, { after: find("chat").lastElementChild?.dataset.position, last: Infinity });

watch("demo.truth", (facts) => {
  find("truth").replaceChildren(...Object.entries(facts).map(([name, fact]) => make("li", `${name} `, make("b", fact))));
});

/** The place of a process on the map; one that the server did not know of gets its own. */
function placeOf(port) {
  const known = document.querySelector(`#nodes [data-port="${CSS.escape(port)}"]`);
  if (known) return known;
  const place = document.querySelector("#nodes li").cloneNode(true);
  place.dataset.port = port;
  place.querySelector("b").textContent = /^\d{1,5}$/.test(port) ? `port ${port}` : port;
  find("nodes").append(place);
  return place;
}

watch("demo.node.*", (node, { name, deleted }) => {
  const place = placeOf(name.replace("demo.node.", ""));
  place.dataset.role = deleted || !node ? "gone" : node.role;
  place.querySelector(".badge").textContent = place.dataset.role;
  place.querySelector("[data-of=pid]").textContent = node ? node.pid : "\u2013";
  place.querySelector("[data-of=lag]").textContent = node ? `${node.lag_ms} ms` : "\u2013";
});

document.addEventListener("dref:change", ({ target }) => {
  if (target.localName === "dref-value" && !matchMedia("(prefers-reduced-motion: reduce)").matches) {
    target.animate([{ color: "var(--accent)" }, {}], { duration: 600, easing: "ease-out" });
  }
});
