/* dref-html.js: requests a view again, and parses its HTML. dref-block.js and dref-rights.js load it. Apache-2.0.
 *
 * A browser checks styles against the page's Content-Security-Policy as soon as it parses them, but each response has a
 * nonce of its own. So its styles get the page's nonce first. Under Trusted Types, parsing text takes a policy. Where
 * the site allows none, only XMLHttpRequest can parse, and the browser reports the styles.
 */

const TIMEOUT = 60000; // milliseconds
const POLICY = "dref"; // its name in the directive trusted-types
const POLICY_HEADERS = ["Content-Security-Policy", "Content-Security-Policy-Report-Only"];

let trusted; // our policy of Trusted Types. It only ever gets responses of this origin
let mayParseText = true;

/** Resolves with the finished request and its `content`: a "document" or "text", or null unless the status is 200. */
export function get(url, headers, type) {
  return new Promise((resolve) => {
    const request = Object.assign(new XMLHttpRequest(), { responseType: type, timeout: TIMEOUT });
    request.open("GET", url);
    const all = { Accept: "text/html", "Cache-Control": "no-cache", ...headers };
    for (const [name, value] of Object.entries(all)) request.setRequestHeader(name, value);
    request.onreadystatechange = () => {
      if (request.readyState !== request.HEADERS_RECEIVED || !noncesOf(request).length) return;
      if (request.getResponseHeader("Content-Type")?.startsWith("text/html") && canParseText(request)) request.responseType = "text";
    };
    request.onloadend = () => resolve({ request, content: request.status === 200 ? contentOf(request, type) : null });
    request.send();
  });
}

function contentOf(request, type) {
  const { response, responseType } = request;
  const [theirs, ours] = [noncesOf(request), pageNonce()];
  if (responseType === "document") {
    for (const each of response?.querySelectorAll("style[nonce], link[nonce]") ?? []) {
      if (theirs.includes(each.nonce)) each.setAttribute("nonce", ours);
    }
    return response;
  }
  const withOurs = (tag) => theirs.reduce((text, nonce) => text.replaceAll(nonce, ours), tag);
  const text = theirs.length ? response.replace(/<(style|link)\s[^<>]*>/gi, withOurs) : response;
  if (type === "text") return text;
  try {
    return new DOMParser().parseFromString(trusted?.createHTML(text) ?? text, "text/html");
  } catch {
    mayParseText = false; // the page has a stricter policy than this view; the next request does without
    return null;
  }
}

const pageNonce = () => document.querySelector("script[data-dref-url]")?.nonce || document.querySelector("[nonce]")?.nonce || "";

/** The directives of the policies that came with a response or are in the page, each as a list of words. */
function directivesOf(request) {
  const inPage = [...document.querySelectorAll("meta[http-equiv=content-security-policy i]")].map(({ content }) => content);
  const policies = [...POLICY_HEADERS.map((name) => request.getResponseHeader(name)), ...inPage];
  return policies.join().split(/[;,]/).map((directive) => directive.trim().split(/\s+/));
}

/** The nonces that a response allows for its styles. */
function noncesOf(request) {
  const sources = directivesOf(request).filter(([name]) => /^(default-src|style-src(-elem)?)$/i.test(name)).flat();
  return sources.flatMap((source) => /^'nonce-(.+)'$/.exec(source)?.[1] ?? []);
}

/** Decides by the headers, since a failed attempt would be reported as a violation. */
function canParseText(request) {
  const named = (wanted) => directivesOf(request).filter(([name]) => name.toLowerCase() === wanted);
  if (!mayParseText || trusted || !window.trustedTypes || !named("require-trusted-types-for").length) return mayParseText;
  if (!named("trusted-types").every((words) => words.includes(POLICY) || words.includes("*"))) return false;
  try {
    trusted = window.trustedTypes.createPolicy(POLICY, { createHTML: (text) => text });
  } catch {
    mayParseText = false;
  }
  return mayParseText;
}
