/* dref-series.js: what <dref-chart> draws of series. dref.js loads it together with dref-chart.js. Apache-2.0. */

const DAY = 86400;
const TICKS = [1, 5, 15, 30, 60, 300, 900, 1800, 3600, 10800, 21600, 43200].concat([1, 2, 7, 14, 28, 91, 364].map((days) => days * DAY));
const MONDAY = 4 * DAY; // the first one of 1970
const TICK_SPACE = 76; // pixels for a label of the time axis

// The colours have enough contrast on white and on black.
const SHEET = new CSSStyleSheet();
SHEET.replaceSync(`
  .ink-0 { color: var(--dref-chart-color, #3b7ddd); }
  .ink-1 { color: var(--dref-chart-color-2, #d9680f); }
  .ink-2 { color: var(--dref-chart-color-3, #169c74); }
  .ink-3 { color: var(--dref-chart-color-4, #b45fc9); }
  .ink-4 { color: var(--dref-chart-color-5, #a08400); }
  .ink-5 { color: var(--dref-chart-color-6, #dc4a68); }
  .legend { position: absolute; inset: auto 0 0; display: flex; flex-wrap: wrap; justify-content: center; gap: 0 1em; font-size: 0.8rem; }
  .legend i { display: inline-block; inline-size: 0.7em; block-size: 0.7em; margin-inline-end: 0.4em; border-radius: 0.15em; background: currentColor; }
`);
const INKS = 6;

/** The start of each point of a value from the server, and the end of the last one. */
const edgesOf = ({ edges, start, step, values }) => edges ?? Array.from({ length: values.length + 1 }, (_, at) => start + at * step);

/** Takes the module dref-chart.js. */
export function define({ Figure, around, numeric }) {
  /**
   * <dref-chart kind="bars" time-zone="Europe/Berlin" series='[{"name": ..., "label": ..., "value": ...}]'>
   * The server sends all points, also when only time has passed, so this page's clock plays no part.
   */
  return class SeriesChart extends Figure {
    constructor(host, core) {
      super(host, core);
      host.shadowRoot.adoptedStyleSheets = [...host.shadowRoot.adoptedStyleSheets, SHEET];
      this.legend = this.part("div", "legend");
      this.legend.part = "legend";
      this.lines = []; // what the tag has written, and { ink, problem, stop }
      this.edges = [];
      this.rows = [];
      this.replaced = new MutationObserver(() => this.follow());
    }

    start() {
      this.replaced.observe(this.host, { attributeFilter: ["series", "kind", "time-zone"] });
      this.follow();
      super.start();
    }

    stop() {
      this.replaced.disconnect();
      this.unfollow();
      super.stop();
    }

    unfollow() {
      for (const line of this.lines) line.stop();
      this.core.markStale(this.host);
    }

    follow() {
      this.unfollow();
      this.formats = new Map();
      this.lines = JSON.parse(this.host.getAttribute("series") ?? "[]");
      const keys = this.lines.map((line, index) => {
        const key = document.createElement("span");
        line.ink = key.appendChild(document.createElement("i"));
        line.ink.className = `ink-${index % INKS}`;
        key.append(line.label);
        key.hidden = this.lines.length === 1;
        line.stop = this.core.follow(this.host, line, (value) => this.take(line, value));
        return key;
      });
      this.legend.replaceChildren(...keys);
      if (this.plot) this.recolour();
    }

    take(line, value) {
      line.problem = value?.problem;
      if (value?.values) line.value = value;
      this.core.markStale(this.host, this.lines.find((each) => each.problem)?.problem);
      this.soon();
    }

    resize() {
      this.frame.style.insetBlockEnd = `${this.legend.offsetHeight}px`;
      super.resize();
    }

    recolour() {
      this.frame.style.insetBlockEnd = `${this.legend.offsetHeight}px`;
      super.recolour();
    }

    /** Lines may arrive one after the other when a step ends: the newest one says which times are shown. */
    data() {
      const all = this.lines.map(({ value }) => (value ? edgesOf(value) : []));
      this.edges = all.reduce((newest, edges) => ((edges.at(-1) ?? 0) > (newest.at(-1) ?? 0) ? edges : newest), []);
      this.times = this.edges.slice(1).map((end, at) => (this.edges[at] + end) / 2);
      this.rows = this.lines.map(({ value }, index) => {
        const byStart = new Map(value?.values.map((each, at) => [all[index][at], each]));
        return this.times.map((_, at) => byStart.get(this.edges[at]) ?? null);
      });
      this.numbers = this.rows.map((row) => row.map(numeric));
      this.range = this.edges.length ? [this.edges[0], this.edges.at(-1)] : [0, 1];
      return [this.times, ...this.numbers];
    }

    get hasBars() {
      return this.host.getAttribute("kind") === "bars";
    }

    seriesOptions(ink) {
      return this.lines.map((line) => {
        const colour = getComputedStyle(line.ink).color;
        if (this.hasBars) return { stroke: colour, fill: colour, width: 0, paths: this.bars.bind(this), points: { show: false } };
        const fill = this.lines.length === 1 && this.isSum ? ink("fill") : undefined;
        return { stroke: colour, fill, width: 1.5, points: { show: false, filter: alone, size: 4, fill: colour } };
      });
    }

    get isSum() {
      return ["sum", "count"].includes(this.host.getAttribute("of") ?? "sum");
    }

    /** The bars of several series stand side by side. */
    bars(plot, index) {
      const fill = new Path2D();
      const zero = plot.valToPos(0, "y", true);
      plot.data[index].forEach((value, at) => {
        if (!value) return;
        const [left, right] = [at, at + 1].map((edge) => plot.valToPos(this.edges[edge], "x", true));
        const width = (0.8 * (right - left)) / this.lines.length;
        const height = plot.valToPos(value, "y", true) - zero;
        fill.rect(left + 0.1 * (right - left) + (index - 1) * width, zero, width, Math.sign(height) * Math.max(Math.abs(height), 1));
      });
      return { fill, stroke: null };
    }

    heights(low, high) {
      return this.hasBars || this.isSum ? around(Math.min(low ?? 0, 0), Math.max(high ?? 0, 0)) : around(low, high);
    }

    // --- times, in the zone of the page ---------------------------------------------------------------------------

    format(options, language = this.core.language()) {
      const key = JSON.stringify([options, language]);
      if (!this.formats.has(key)) {
        const timeZone = this.host.getAttribute("time-zone") || undefined;
        try {
          this.formats.set(key, new Intl.DateTimeFormat(language, { ...options, timeZone }));
        } catch {
          // A zone that this browser does not know: say which one is used in its place.
          this.formats.set(key, new Intl.DateTimeFormat(language, { ...options, timeZone: "UTC", timeZoneName: "short" }));
        }
      }
      return this.formats.get(key);
    }

    /** What the clocks of the zone show at that time, as seconds since 1970. */
    local(at) {
      const fields = ["year", "month", "day", "hour", "minute", "second"];
      const options = { ...Object.fromEntries(fields.map((field) => [field, "numeric"])), hourCycle: "h23" };
      const parts = Object.fromEntries(this.format(options, "en").formatToParts(at * 1000).map(({ type, value }) => [type, value]));
      return Date.UTC(parts.year, parts.month - 1, parts.day, parts.hour, parts.minute, parts.second) / 1000;
    }

    ticks(plot) {
      if (!this.edges.length) return [];
      const [from, to] = this.range;
      const least = Math.max(((to - from) * TICK_SPACE) / plot.width, Math.min(this.edges[1] - from, 23 * 3600));
      this.tick = TICKS.find((tick) => tick >= least) ?? Math.ceil(least / TICKS.at(-1)) * TICKS.at(-1);
      const ticks = new Set();
      const first = Math.ceil((this.local(from) - MONDAY) / this.tick) * this.tick + MONDAY;
      for (let local = first, at = from; local < this.local(to) + 3600; local += this.tick) {
        for (const _ of [1, 2]) at += local - this.local(at); // twice, for a change of the clocks in between
        if (this.local(at) === local && at >= from && at < to) ticks.add(at);
      }
      // A day is named under its bar, not at the midnight before it.
      const shift = this.edges[1] - from >= 23 * 3600 && this.edges[1] - from <= 25 * 3600 ? 11.5 * 3600 : 0;
      const margin = ((to - from) * 14) / plot.width;
      return [...ticks].map((at) => at + shift).filter((at) => at < to - margin);
    }

    tickText(at) {
      if (this.tick >= 91 * DAY) return this.format({ month: "short", year: "numeric" }).format(at * 1000);
      if (this.tick >= DAY || this.local(at) % DAY === 0) return this.format({ month: "short", day: "numeric" }).format(at * 1000);
      return this.format({ hour: "numeric", minute: "2-digit", second: this.tick < 60 ? "2-digit" : undefined }).format(at * 1000);
    }

    // --- in words -------------------------------------------------------------------------------------------------

    /** A decimal comes as text, and keeps its places. */
    exact(value) {
      const places = typeof value === "string" && /\.(\d{1,20})$/.exec(value)?.[1].length;
      if (!places) return this.number(numeric(value), { notation: "standard" });
      return this.number(value, { notation: "standard", minimumFractionDigits: places, maximumFractionDigits: places, maximumSignificantDigits: undefined });
    }

    isKnown(index) {
      return this.numbers.some((row) => row[index] !== null);
    }

    heightAt(index) {
      return this.numbers.find((row) => row[index] !== null)?.[index];
    }

    textAt(index) {
      const [start, end] = this.edges.slice(index, index + 2);
      const day = { month: "short", day: "numeric" };
      const time = { hour: "numeric", minute: "2-digit", second: start % 60 || end % 60 ? "2-digit" : undefined };
      const isDays = end - start >= 23 * 3600 && this.local(start) % DAY === 0;
      const when = this.format(isDays ? day : { ...day, ...time }).formatRange(start * 1000, (isDays ? end - 1 : end) * 1000);
      const values = this.lines.flatMap(({ label }, line) => {
        const value = this.rows[line][index];
        return value === null ? [] : [(this.lines.length > 1 ? `${label} ` : "") + this.exact(value)];
      });
      return values.length ? `${values.join(" · ")}, ${when}` : "";
    }

    inWords() {
      const whole = { mean: "mean", min: "minimum", max: "maximum" }[this.host.getAttribute("of")] ?? "total";
      const words = this.lines.map(({ label, value }, line) => {
        const known = this.numbers[line].filter((each) => each !== null);
        if (!known.length || value.total === null) return this.core.say("{label}: no values", { label });
        const bounds = { lowest: this.number(Math.min(...known)), highest: this.number(Math.max(...known)) };
        return this.core.say(`{label}: ${whole} {value}, lowest {lowest}, highest {highest}`, { label, value: this.exact(value.total), ...bounds });
      });
      return words.join("; ");
    }
  };
}

/** The points without a neighbour, through which no line goes. */
function alone(plot, index) {
  const row = plot.data[index];
  return row.flatMap((value, at) => (value !== null && (row[at - 1] ?? null) === null && (row[at + 1] ?? null) === null ? [at] : []));
}
