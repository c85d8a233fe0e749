/* dref-morph.js: changes a part of the page into its new HTML, and keeps what the visitor has done there. Apache-2.0.
 *
 * Elements that stay are changed in place, by Idiomorph, so they keep their focus and scroll position.
 */

import { Idiomorph } from "./vendor/idiomorph/idiomorph.js";

const KEY = "dref-key:"; // begins the ids that controls have during a change
const CONTROLS = "input:not([type=hidden]), textarea, select";

const isElement = (node) => node.nodeType === Node.ELEMENT_NODE;
const isCheckable = (control) => control.type === "checkbox" || control.type === "radio";
const idOf = (element) => element.getAttribute("id"); // a form's `id` may be its input of that name
const within = (root, selector) => [...(root.matches(selector) ? [root] : []), ...root.querySelectorAll(selector)];
const all = (nodes, selector) => nodes.filter(isElement).flatMap((root) => within(root, selector));

/** Changes the siblings `old`, which stand before the node `end`, into `fresh`, which are of another document. */
export function morph(old, fresh, end) {
  const parent = end.parentNode;
  const focused = document.activeElement;
  for (const each of all(fresh, "noscript")) each.replaceChildren(); // elements there, but only text in this document
  const callbacks = keeping(all(old, CONTROLS).filter(isEdited));
  nameControls(old, fresh);
  try {
    const partners = pair(old, fresh);
    const staying = new Set(partners.values());
    for (const node of old) if (!staying.has(node)) node.remove();
    let place = old.find((node) => staying.has(node)) ?? end;
    for (const node of fresh) {
      const partner = partners.get(node);
      if (!partner) parent.insertBefore(document.importNode(node, true), place);
      else if (partner === place) place = place.nextSibling;
      else (parent.moveBefore ?? parent.insertBefore).call(parent, partner, place);
    }
    for (const [node, partner] of partners) {
      if (partner.isEqualNode(node)) continue;
      if (isElement(node)) Idiomorph.morph(partner, node, { callbacks });
      else partner.data = node.data;
    }
  } finally {
    for (const each of parent.querySelectorAll(`[id^="${KEY}"]`)) each.removeAttribute("id");
  }
  if (focused?.isConnected && focused !== document.activeElement) focused.focus({ preventScroll: true });
}

/** For each fresh node the old one that becomes it: one that shares an id with it, else the next of its kind. */
function pair(old, fresh) {
  const partners = new Map();
  const free = new Set(old);
  const kind = (node) => `${node.nodeName}#${(isElement(node) && idOf(node)) || ""}`;
  const inside = (node) => all([node], "[id]").map((each) => `${kind(node)} ${idOf(each)}`);
  for (const keysOf of [inside, (node) => [kind(node)]]) {
    const candidates = new Map();
    for (const node of free) {
      for (const key of keysOf(node)) (candidates.get(key) ?? candidates.set(key, []).get(key)).push(node);
    }
    for (const node of fresh) {
      for (const key of partners.has(node) ? [] : keysOf(node)) {
        const partner = candidates.get(key)?.shift();
        if (!free.delete(partner)) continue;
        partners.set(node, partner);
        break;
      }
    }
  }
  return partners;
}

/**
 * Gives controls an id that says what they stand for. Without one, rows are matched by their place, and a tick or a
 * typed text would move to another row when one is added above.
 */
function nameControls(...sides) {
  const hasForms = sides.some((nodes) => all(nodes, "form").length > 1);
  const ofForm = (form) => {
    if (!form || !hasForms) return "";
    const hidden = [...form.querySelectorAll("[type=hidden]:not([name=csrfmiddlewaretoken])")];
    return idOf(form) ?? [form.getAttribute("action"), hidden.map(({ value }) => value)];
  };
  const keyOf = (each) => KEY + encodeURIComponent([ofForm(each.form), each.name, isCheckable(each) && each.value]);
  const unnamed = sides.map((nodes) => all(nodes, CONTROLS).filter(({ id }) => !id));
  const keyed = unnamed.map((controls) => controls.map((each) => [each, keyOf(each)]));
  const repeated = new Set();
  for (const side of keyed) {
    const seen = new Set();
    for (const [, key] of side) (seen.has(key) ? repeated : seen).add(key);
  }
  for (const [control, key] of keyed.flat()) if (!repeated.has(key)) control.id = key;
}

function isEdited(control) {
  if (isCheckable(control)) return control.checked !== control.defaultChecked;
  if (!control.options) return control.value !== control.defaultValue;
  const options = [...control.options];
  const isImplied = !control.multiple && !options.some((each) => each.defaultSelected);
  const implied = isImplied && options.find((each) => !each.disabled);
  return options.some((each) => each.selected !== (each.defaultSelected || each === implied));
}

/** The callbacks with which Idiomorph leaves alone what the visitor has entered or opened. */
function keeping(edited) {
  const values = new Set(edited.filter((each) => !isCheckable(each)));
  const isOneGroup = (one, other) => one.type === "radio" && one.name === other.name && one.form === other.form;
  const isTicked = (control) => edited.some((each) => each === control || isOneGroup(each, control));
  const selects = edited.filter((each) => each.options);
  const chosen = new Map(selects.map((each) => [each, [...each.selectedOptions].map(({ value }) => value)]));
  return {
    beforeNodeMorphed: (node) => !isElement(node) || !node.matches("script, [data-dref-keep], [contenteditable]:focus"),
    beforeAttributeUpdated(name, element) {
      if (name === "value") return !values.has(element);
      if (name === "checked") return !isTicked(element);
      if (name === "open") return !element.matches("details, dialog");
      return name !== "nonce"; // the page's policy still has the first one
    },
    afterNodeMorphed(node) {
      if (!chosen.has(node)) return;
      for (const option of node.options) option.selected = chosen.get(node).includes(option.value);
    },
  };
}
