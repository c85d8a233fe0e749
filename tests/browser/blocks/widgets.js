/* The script of the page in test_beside_widgets.py. It starts each widget at load, and again in the way that
 * its own `data-restart` names. `shown()` and `entered()` are for the test.
 */
/* global $, TomSelect, Chart, lucide, bootstrap, tinymce */

const all = (selector, root = document) => [...root.querySelectorAll(selector)];
const textsOf = (selector, root) => all(selector, root).filter((each) => each.offsetWidth).map((each) => each.textContent);
const nextTask = () => new Promise((resolve) => setTimeout(resolve));

function select2(selector, options) {
  return {
    unconditional: () => $(selector).select2(options),
    guarded: () => $(`${selector}:not(.select2-hidden-accessible)`).select2(options),
    byInstance: () => $(selector).filter((_, select) => !$(select).data("select2")).select2(options),
    destroy() {
      $(`${selector}.select2-hidden-accessible`).select2("destroy");
      $(selector).select2(options);
    },
    shows: (row) => textsOf(".select2-selection__rendered", row),
  };
}

function chart(selector, labelOf) {
  const dataOf = (canvas) => ({ labels: [labelOf(canvas)], datasets: [{ data: [1] }] });
  const draw = (canvas) => new Chart(canvas, { type: "pie", data: dataOf(canvas), options: { animation: false } });
  const isPainted = (canvas) => canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height).data.some(Boolean);
  return {
    unconditional: () => all(selector).forEach(draw),
    guarded: () => all(selector).filter((canvas) => !Chart.getChart(canvas)).forEach(draw),
    destroy() {
      for (const canvas of all(selector)) {
        Chart.getChart(canvas)?.destroy();
        draw(canvas);
      }
    },
    update() {
      for (const canvas of all(selector)) {
        const drawn = Chart.getChart(canvas) ?? draw(canvas);
        drawn.data = dataOf(canvas);
        drawn.update();
      }
    },
    shows: (row) => all("canvas", row).filter(isPainted).map((canvas) => Chart.getChart(canvas).data.labels[0]),
  };
}

function editor(selector) {
  const start = () => tinymce.init({ selector, menubar: false, toolbar: false, statusbar: false, height: 60 });
  return {
    unconditional: start,
    guarded: start, // init() skips a field that has an editor
    destroy() {
      tinymce.remove(selector);
      start();
    },
    shows: (row) => all("iframe", row).map((frame) => frame.contentDocument.body?.textContent),
  };
}

const tooltips = () => all("#tooltip button");
const WIDGETS = {
  select2: select2("#select2 select", { width: "10em" }),
  ajax: select2("#ajax select", { width: "10em", ajax: { url: "/customers/", dataType: "json" } }),
  tom: {
    unconditional: () => all("#tom select").forEach((select) => new TomSelect(select)),
    guarded: () => all("#tom select:not(.tomselected)").forEach((select) => new TomSelect(select)),
    byInstance: () => all("#tom select").forEach((select) => select.tomselect ?? new TomSelect(select)),
    destroy() {
      for (const select of all("#tom select")) {
        select.tomselect?.destroy();
        new TomSelect(select);
      }
    },
    update: () => all("#tom select").forEach((select) => (select.tomselect ? select.tomselect.sync() : new TomSelect(select))),
    shows: (row) => textsOf(".ts-control .item", row),
  },
  chart: chart("#chart canvas", (canvas) => canvas.dataset.label),
  json: chart("#json canvas", (canvas) => JSON.parse(canvas.nextElementSibling.textContent)),
  lucide: {
    unconditional: () => lucide.createIcons(),
    shows: (row) => all("svg:has(*)", row).map((icon) => icon.dataset.lucide),
  },
  tooltip: {
    unconditional: () => tooltips().forEach((button) => new bootstrap.Tooltip(button)),
    guarded: () => tooltips().forEach((button) => bootstrap.Tooltip.getOrCreateInstance(button)),
    destroy() {
      for (const button of tooltips()) {
        bootstrap.Tooltip.getInstance(button)?.dispose();
        new bootstrap.Tooltip(button);
      }
    },
    async shows(row) {
      const point = (type) => row.querySelector("button").dispatchEvent(new MouseEvent(type, { bubbles: true }));
      point("mouseover");
      await nextTask();
      const texts = textsOf(".tooltip-inner");
      point("mouseout");
      await nextTask();
      return texts;
    },
  },
  editor: editor("#editor textarea"),
  kept: editor("#kept textarea"),
};

/** By widget, for each row: what each of its copies shows. */
window.shown = async () => {
  await nextTask(); // a tooltip that is restarted while it is open would never close
  const found = {};
  for (const { id } of all("table")) {
    found[id] = [];
    for (const row of all(`#${id} tr`)) found[id].push((await WIDGETS[id].shows(row)).join("+"));
  }
  return found;
};

/** By widget: what the form of its last row would send. */
window.entered = () => {
  window.tinymce?.triggerSave();
  const forms = all("tr:last-of-type form");
  return Object.fromEntries(forms.map((form) => [form.closest("table").id, new FormData(form).get("entry")]));
};

document.documentElement.style.scrollBehavior = "auto"; // Bootstrap scrolls slowly, so a click would miss
const { restart } = document.currentScript.dataset;
for (const { id } of all("table")) {
  const widget = WIDGETS[id];
  widget.unconditional();
  const later = () => setTimeout(widget.unconditional);
  if (restart) document.addEventListener("dref:refresh", restart === "later" ? later : (widget[restart] ?? widget.unconditional));
}
