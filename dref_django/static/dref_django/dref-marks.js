/* dref-marks.js: sets data-dref-stale on the elements whose values are not current. dref.js loads it. Apache-2.0. */

const MARK = "data-dref-stale";

// In a layer, so that any rule of the page wins.
const RULES = `@layer dref {
  [${MARK}] { text-decoration: underline dotted; }
  [${MARK}]:not(:has([aria-modal=true])) { filter: grayscale(1); } /* a filter would put a modal behind its backdrop */
  [data-dref-held] { outline: 1px dashed gray; outline-offset: -1px; } /* set by dref-block.js */
}`;

/** `elements()` are those that may need a mark, and `why(element)` is its text. `soon()` brings all up to date. */
export function start(elements, why) {
  let marked = new Set();
  let isDue = false;

  function mark() {
    const before = marked;
    marked = new Set();
    isDue = false;
    for (const element of new Set([...before, ...elements()])) {
      const reason = why(element);
      if (!reason) element.removeAttribute(MARK);
      else if (marked.add(element) && element.getAttribute(MARK) !== reason) element.setAttribute(MARK, reason);
    }
  }

  function soon() {
    if (!isDue) queueMicrotask(mark);
    isDue = true;
  }

  // htmx, Turbo and Unpoly remove attributes that the server's HTML does not have.
  const removed = ({ target }) => marked.has(target) && !target.hasAttribute(MARK);
  const observer = new MutationObserver((records) => records.some(removed) && soon());
  observer.observe(document, { subtree: true, attributeFilter: [MARK] });

  // Not a style element, which a Content-Security-Policy may refuse.
  if (document.adoptedStyleSheets) {
    const sheet = new CSSStyleSheet();
    sheet.replaceSync(RULES);
    document.adoptedStyleSheets = [...document.adoptedStyleSheets, sheet];
  }
  return { soon };
}
