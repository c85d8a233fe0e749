// compare() returns the cases that differ: what the open page shows, what a reload shows, and what {% if %} says.
window.download = async (url) => { const response = await fetch(url); return response.ok && response.text(); };
window.complete = async (page) => {
  page.querySelector("tbody").innerHTML = await download("/rows/");
  page.querySelector("aside").innerHTML = JSON.parse(await download("/json/")).parts[0];
  page.body.append(page.getElementById("later").content.cloneNode(true));
};
window.shown = (node) => node.nodeType === Node.TEXT_NODE ? node.data : node.nodeType !== Node.ELEMENT_NODE || node.hidden ? ""
  : (node.getAttribute("title") ?? node.position ?? "") + [...node.childNodes].map(shown).join("");
window.cases = (page, read) => Object.fromEntries([...page.querySelectorAll("[data-case]")].map((each) => [each.dataset.case, read(each)]));
window.isStale = (each) => each.matches("[data-dref-stale], :has([data-dref-stale])");
window.compare = async () => {
  const reloaded = new DOMParser().parseFromString(await download("/"), "text/html");
  await complete(reloaded);
  const wanted = cases(reloaded, (each) => [shown(each), each.dataset.if ?? shown(each)]);
  const open = cases(document, (each) => (isStale(each) ? "stale" : shown(each)));
  const all = Object.keys(wanted).map((name) => [name, [open[name], ...wanted[name]]]);
  return Object.fromEntries(all.filter(([, texts]) => new Set(texts).size > 1));
};
window.interruptions = 0;
document.addEventListener("dref:status", ({ detail }) => (interruptions += detail.stale || detail.state !== "connected"));
window.completed = complete(document); // Chromium 150 may collect a promise that only its debugger awaits
