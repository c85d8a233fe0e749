/* dref-format.js: values as text, as Django prints them. dref.js loads it. Apache-2.0.
 *
 * The template tag writes Django's formats into the attribute `data-formats` (live/rendering/formats.py). Nothing here depends on
 * the browser's language or time zone.
 */

/** The attributes of an element that `display` gets as its options. */
export const OPTIONS = ["format", "on", "off", "empty", "data-formats"];

const NUMBER = /^(-?)(\d+)(?:\.(\d+))?(?:e([+-]?\d+))?$/i;
const FRACTION = /^-?(?:0|[1-9]\d*)\.(\d+)$/;
const DURATION = /^(-?)PT(\d+)(?:\.(\d{1,6}))?S$/;
const MOMENT = /^(\d{4}-\d\d-\d\d)?(?:(?:^|T)(\d\d:\d\d:\d\d)(?:\.(\d{6}))?([+-]\d\d:[\d:]+)?(?:\[.*\])?)?$/;
const DAY = 86400; // seconds

/**
 * The text of a value; undefined leaves it to `plain` in dref.js, which knows no value, booleans and JSON.
 * `options.source` is the JSON text of the whole ref, and `options.pick` finds the value in it.
 */
export function display(value, options, { language }) {
  if (!options["data-formats"]) return options.format === "number" ? withIntl(value, language()) : undefined;
  const { labels = [], numbers, strings, dates, durations } = JSON.parse(options["data-formats"]);
  const text = labels.length && JSON.stringify(value ?? null);
  const labelled = labels.find(([each]) => JSON.stringify(each) === text);
  if (labelled) return labelled[1];
  if (typeof value === "number" && numbers !== undefined) return number(literal(value, options), numbers);
  if (typeof value !== "string" || !value) return;
  if (strings && (strings === "numbers" ? NUMBER : FRACTION).test(value)) return number(value, numbers);
  if (durations && DURATION.test(value)) return duration(value);
  if (dates && MOMENT.test(value)) return moment(value, dates);
}

/** A decimal in an element that no tag has written. Intl takes a string as it is, not through a float. */
function withIntl(value, language) {
  const places = typeof value === "string" && FRACTION.exec(value)?.[1].length;
  if (places && places <= 20) return new Intl.NumberFormat(language, { minimumFractionDigits: places }).format(value);
}

const pad = (digits, length = 2) => String(digits).padStart(length, "0");

// --- numbers: django.utils.numberformat ---

let quoted = {}; // the last source, and its value with every number as a string

/** A number as Python wrote it: JSON.parse makes the same of 2 and 2.0. */
function literal(value, { source, pick }) {
  if (source === undefined) return String(value);
  if (quoted.source !== source) {
    const quote = (token) => (token[0] === '"' ? token : `"${token}"`);
    quoted = { source, value: JSON.parse(source.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.e+-]*/g, quote)) };
  }
  return pick(quoted.value);
}

function number(text, numbers) {
  if (!numbers) return text;
  const [point, separator, grouping] = numbers;
  const [, sign, whole, fraction = "", power = 0] = NUMBER.exec(text);
  const digits = (whole + fraction).replace(/^0+(?=\d)/, "");
  const exponent = power - fraction.length;
  if (exponent && Math.abs(exponent) + digits.length > 200) {
    const adjusted = exponent + digits.length - 1;
    return `${sign}${digits.replace(/^\d(?=\d)/, (first) => first + point)}e${adjusted < 0 ? "" : "+"}${adjusted}`;
  }
  if (exponent >= 0) return sign + grouped(digits === "0" ? "0" : digits + "0".repeat(exponent), separator, grouping);
  const padded = pad(digits, 1 - exponent);
  return sign + grouped(padded.slice(0, exponent), separator, grouping) + point + padded.slice(exponent);
}

/** `grouping` is a size, or the sizes from the right, of which the last one repeats. */
function grouped(digits, separator, grouping) {
  const sizes = [grouping].flat();
  const groups = [];
  for (let size = sizes.shift(); size > 0 && digits.length > size; size = sizes.shift() || size) {
    groups.unshift(digits.slice(-size));
    digits = digits.slice(0, -size);
  }
  return [digits, ...groups].join(separator);
}

// --- durations: str(timedelta) ---

function duration(text) {
  const [, isNegative, whole, fraction = ""] = DURATION.exec(text);
  let [seconds, micros] = [Number(whole), Number(fraction.padEnd(6, "0"))];
  if (isNegative) [seconds, micros] = micros ? [-seconds - 1, 1e6 - micros] : [-seconds, 0];
  const days = Math.floor(seconds / DAY);
  const clock = new Date((seconds - days * DAY) * 1000).toISOString().slice(11, 19).replace(/^0/, "");
  return (days ? `${days} day${Math.abs(days) === 1 ? "" : "s"}, ` : "") + clock + (micros ? `.${pad(micros, 6)}` : "");
}

// --- dates and times: django.utils.dateformat ---

/** "+05:30" in seconds. */
function parseOffset(text) {
  const [hours, minutes, seconds = 0] = text.slice(1).split(":").map(Number);
  return (text[0] === "+" ? 1 : -1) * (hours * 3600 + minutes * 60 + seconds);
}

function writeOffset(offset, colon) {
  const clock = new Date(Math.abs(offset) * 1000).toISOString().slice(11, offset % 60 ? 19 : 16);
  return (offset < 0 ? "-" : "+") + clock.replaceAll(":", colon);
}

const clocks = new Map(); // by the key of a zone

/** The zone's offset at an instant; both in seconds. */
function offsetAt({ key, offset }, instant) {
  if (key && !clocks.has(key)) {
    try {
      clocks.set(key, new Intl.DateTimeFormat("en", { timeZone: key, timeZoneName: "longOffset" }));
    } catch {
      console.warn(`dref: this browser does not know the time zone ${key}; its present offset is used`);
      clocks.set(key, null);
    }
  }
  const written = clocks.get(key)?.format(instant * 1000);
  return written ? parseOffset(written.split("GMT")[1] || "+00:00") : offset;
}

/** The offsets that a time on the zone's clocks can have: two if it comes twice, none if it is skipped. */
function offsetsOf(zone, wall) {
  const around = new Set([offsetAt(zone, wall - DAY), offsetAt(zone, wall + DAY)]);
  return [...around].filter((offset) => offsetAt(zone, wall - offset) === offset);
}

function moment(text, dates) {
  const [, day, time, micros = "000000", given] = MOMENT.exec(text);
  const kind = day && time ? "datetime" : day ? "date" : "time";
  let wall = Date.parse(`${day ?? "2001-01-01"}T${time ?? "00:00:00"}Z`) / 1000;
  if (Number.isNaN(wall)) return;
  const isAware = kind === "datetime" && given !== undefined;
  const zone = kind === "time" ? undefined : isAware ? (dates.page ?? dates.own) : dates.naive;
  let offset = isAware ? parseOffset(given) : undefined;
  if (isAware && dates.page) {
    const instant = wall - offset;
    offset = offsetAt(zone, instant);
    wall = instant + offset;
  }
  // Django says nothing about the zone of a time that comes twice, or never.
  const offsets = zone?.names && zone !== dates.own ? offsetsOf(zone, wall) : [offset];
  offset ??= offsets[0];
  const isZoned = offsets.length === 1 && offset !== undefined;
  const [name, isSummer] = zone?.names?.[offset] ?? [`UTC${offset ? writeOffset(offset, ":") : ""}`, 0];
  const at = new Date(wall * 1000);
  const parts = {
    ...timeParts(at, dates.words),
    ...dateParts(at, dates.words),
    u: micros,
    c: kind === "date" ? day : isoText(at, micros) + (isAware ? writeOffset(offset, ":") : ""),
    r: at.toUTCString().replace("GMT", writeOffset(offset ?? 0, "")),
    U: wall - (offset ?? 0),
    ...(isZoned && { e: isAware ? name : "", I: isSummer, O: writeOffset(offset, "").slice(0, 5), T: name, Z: offset }),
  };
  const characters = /\\(.)|[aAbcdDeEfFgGhHiIjlLmMnNoOPrsStTUuwWyYzZ]/g;
  return dates[kind].replace(characters, (character, escaped) => escaped ?? parts[character] ?? "");
}

const isoText = (at, micros) => at.toISOString().slice(0, 19) + (Number(micros) ? `.${micros}` : "");

function timeParts(at, words) {
  const [G, minute] = [at.getUTCHours(), at.getUTCMinutes()];
  const [g, half] = [G % 12 || 12, Number(G > 11)];
  const [a, A] = [words.a?.[half], words.A?.[half]];
  const f = minute ? `${g}:${pad(minute)}` : g;
  const P = minute || G % 12 ? `${f} ${a}` : words.P?.[half];
  return { a, A, f, g, G, h: pad(g), H: pad(G), i: pad(minute), P, s: pad(at.getUTCSeconds()) };
}

const dayOfYear = (at) => Math.round((at - new Date(at).setUTCMonth(0, 0)) / DAY / 1000);
const daysOfMonth = (at, month) => new Date(new Date(at).setUTCMonth(month + 1, 0)).getUTCDate();

function dateParts(at, words) {
  const [year, month, j, w] = [at.getUTCFullYear(), at.getUTCMonth(), at.getUTCDate(), at.getUTCDay()];
  const thursday = new Date(new Date(at).setUTCDate(j + 4 - (w || 7))); // its year is that of the ISO week
  return {
    ...Object.fromEntries([..."bEFMN"].map((character) => [character, words[character]?.[month]])),
    D: words.D?.[w],
    l: words.l?.[w],
    d: pad(j),
    j,
    L: daysOfMonth(at, 1) === 29 ? "True" : "False",
    m: pad(month + 1),
    n: month + 1,
    o: thursday.getUTCFullYear(),
    S: (Math.floor(j / 10) !== 1 && [, "st", "nd", "rd"][j % 10]) || "th",
    t: daysOfMonth(at, month),
    w,
    W: Math.ceil(dayOfYear(thursday) / 7),
    y: pad(year % 100),
    Y: pad(year, 4),
    z: dayOfYear(at),
  };
}
