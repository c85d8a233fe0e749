/* dref-format.js: values as text, as the server's template tags write them. dref.js loads it. Apache-2.0. */

/** The attributes of an element that `display` gets as its options. */
export const OPTIONS = ["format", "on", "off", "empty"];

/** The text of a value; undefined leaves it to `plain` in dref.js, which knows no value, booleans and JSON. */
export function display(value, { format = "" }, { language }) {
  if (format !== "number" || !(typeof value === "number" || (typeof value === "string" && /^-?\d+$/.test(value)))) return;
  return new Intl.NumberFormat(language()).format(typeof value === "string" ? BigInt(value) : value);
}
