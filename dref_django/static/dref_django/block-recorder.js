/* block-recorder.js: records what scripts change while the page loads, until dref-changes.js takes over. Apache-2.0.
 *
 * The page's first block writes this script. It is not a module, because a module would run after the page's own scripts.
 * A change that it takes for the parser's makes the element differ from the server's HTML, so a refresh resets it.
 */
(() => {
  const script = document.currentScript;
  script.remove(); // it would count for :first-child
  if (document.readyState !== "loading" || window.drefRecorder) return;

  const parsed = new WeakMap(); // by element: the child nodes that the parser has given it
  let records = []; // of scripts
  let isParsing = true;

  function keep(batch) {
    // The parser's records are delivered before a script begins, and a script's while it is still the current one.
    const isOfParser = isParsing && !document.currentScript;
    for (const record of batch) {
      if (!isOfParser || record.attributeName || record.removedNodes.length) records.push(record);
      else if (parsed.has(record.target)) parsed.get(record.target).push(...record.addedNodes);
      else parsed.set(record.target, [...record.addedNodes]);
    }
  }

  const observer = new MutationObserver(keep);
  observer.observe(document, { subtree: true, childList: true, attributeOldValue: true });

  function endParsing() {
    keep(observer.takeRecords());
    isParsing = false;
  }
  document.addEventListener("readystatechange", endParsing, { once: true });

  /** Ends the recording, and returns it. */
  function stop() {
    clearTimeout(timeout);
    keep(observer.takeRecords());
    observer.disconnect();
    const recording = { parsed, records };
    records = [];
    return recording;
  }

  // Nobody takes over if the modules fail to load.
  const timeout = setTimeout(() => {
    stop();
    delete window.drefRecorder;
  }, 60000);
  window.drefRecorder = { stop, widgetsUrl: script.dataset.drefRecorder };
})();
