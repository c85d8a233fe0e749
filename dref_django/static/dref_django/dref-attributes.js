/* dref-attributes.js: keeps the attributes of {% dref_attr %} current. dref-elements.js loads it. Apache-2.0.
 *
 * Each tag writes a marker, the attribute data-dref-attr-<name>. Beside the name to watch, its JSON has:
 *   attribute   the attribute to set
 *   texts       every text that it can have; null removes it
 *   position    of the text that is shown. We keep it current, so older HTML from the server changes the marker
 */

const MARKER = "data-dref-attr-";

// HTML sanitizers let data-* through, so a marker may come from a visitor. It must not set onclick or href.
const ALLOWED =
  /^(class|style|title|alt|placeholder|role|tabindex|value|fill|stroke|checked|disabled|hidden|inert|open|readonly|required|selected|aria-[a-z]+|data-(?!dref-)[a-z0-9_-]+)$/;

const bound = new Map(); // by element, by marker: the Binding
let core;

export function start(given) {
  core = given;
  const observer = new MutationObserver((records) => {
    for (const { target, attributeName, addedNodes, removedNodes } of records) {
      if (attributeName?.startsWith(MARKER)) update(target);
      for (const node of [...addedNodes, ...removedNodes]) updateWithin(node);
    }
  });
  observer.observe(document, { subtree: true, childList: true, attributes: true });
  // After a reconnect, the server does not repeat a value that the page holds.
  document.addEventListener("dref:status", () => {
    if (core.status.state !== "connected") return;
    for (const bindings of bound.values()) bindings.forEach((binding) => binding.restore());
  });
  updateWithin(document.documentElement);
}

function updateWithin(node) {
  if (node.nodeType === Node.ELEMENT_NODE) [node, ...node.querySelectorAll("*")].forEach(update);
}

/** Makes the element's bindings agree with its markers. */
function update(element) {
  const markers = element.isConnected ? element.getAttributeNames().filter((name) => name.startsWith(MARKER)) : [];
  if (!markers.length && !bound.has(element)) return;
  const bindings = bound.get(element) ?? new Map();
  for (const [marker, binding] of bindings) {
    if (element.isConnected && element.getAttribute(marker) === binding.source) continue;
    binding.stop();
    bindings.delete(marker);
  }
  for (const marker of markers.filter((each) => !bindings.has(each))) {
    try {
      bindings.set(marker, new Binding(element, marker));
    } catch (error) {
      console.error(`dref: ${marker} is ignored: ${error.message}`, element);
    }
  }
  if (bindings.size) bound.set(element, bindings);
  else bound.delete(element);
}

class Binding {
  constructor(element, marker) {
    this.element = element;
    this.marker = marker;
    this.source = element.getAttribute(marker);
    this.state = JSON.parse(this.source);
    if (!ALLOWED.test(this.state.attribute)) throw new Error(`${this.state.attribute} cannot be live`);
    if (typeof this.state.name !== "string") throw new Error("it has no name to watch");
    // A browser keeps only the first of two class attributes, and a block's refresh merges old and new classes.
    if (this.state.attribute === "class") this.write([]);
    core.served(this);
    this.unfollow = core.follow(element, this.state, (value) => {
      this.wanted = Number(value); // a position, a flag's result, or null for a deleted row
      this.restore();
    });
  }

  stop() {
    this.wanted = undefined;
    this.unfollow();
  }

  restore() {
    const { element, state, wanted } = this;
    if (wanted === undefined || wanted === state.position || !core.isReady(this)) return;
    const before = classesOf(state.texts[state.position]);
    state.position = wanted;
    this.source = JSON.stringify(state);
    element.setAttribute(this.marker, this.source);
    this.write(before);
  }

  /** `kept` are classes that need not be added: if a script has removed one, it stays removed. */
  write(kept) {
    const { element } = this;
    const { attribute, texts, position } = this.state;
    const text = texts[position] ?? null;
    if (attribute === "class") {
      const classes = classesOf(text);
      for (const name of texts.flatMap(classesOf)) {
        if (!classes.includes(name)) element.classList.toggle(name, false);
        else if (!kept.includes(name)) element.classList.toggle(name, true);
      }
    } else if (attribute === "style") {
      element.style.cssText = text ?? ""; // a Content-Security-Policy may block setAttribute()
    } else {
      setAttribute(element, attribute, text);
    }
  }
}

/** Once the visitor has used a control, `checked`, `selected` and `value` are only its default. So its state is set too. */
function setAttribute(element, name, text) {
  const hasText = name === "value" && element.matches("input:not([type=checkbox], [type=radio], [type=file])");
  const isUnedited = hasText && element.value === element.defaultValue;
  if (text === null) element.removeAttribute(name);
  else element.setAttribute(name, text);
  if (isUnedited && element.value !== element.defaultValue) element.value = element.defaultValue;
  if ((name === "checked" || name === "selected") && element.matches("input, option")) element[name] = text !== null;
}

const classesOf = (text) => text?.match(/\S+/g) ?? [];
