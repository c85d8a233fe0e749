/* dref-block.js: renders the blocks of {% dref_block %} again when their refs change. Apache-2.0. See docs/guide/blocks.md.
 *
 * In HTML a block lies between <template data-dref-block="{...}"> and <template data-dref-block>, since htmx's parser
 * and minifiers drop comments. In the page they become the comments <!--dref-block {...}--> and <!--/dref-block-->,
 * which :first-child does not count. The first one holds all the state, so a block may come and go with any library:
 *   id        finds the block in a new rendering
 *   url       of the view that renders it; "" for this page's, null if it cannot be asked again
 *   refs      what is watched (live/sources/changed.py), each with the version `seen` that the block shows; null if unknown
 *   refresh   the token of the request that rendered it
 *   problem   why it is stale
 */

const OPEN = "dref-block ";
const CLOSE = "/dref-block";

// Milliseconds.
const GATHER = 100; // for the rest of a burst
const SPREAD = 20; // of a random wait, for each page that watches the same
const MOST_SPREAD = 10000;
const PAUSE = 1000; // between two requests, or twice the time that the last one took
const LONGEST_PAUSE = 30000; // after failures
const SLOW = 10000; // until a block that waits for its answer is stale
const TIMEOUT = 60000;
const RECHECK = 250; // whether the visitor is done with what a refresh has held
const CALM = 30000; // after a refresh for echoes, in which further echoes are ignored

const PROBLEMS = {
  failed: "the request for it failed",
  slow: "its view has not answered yet",
  redirected: "its view answered with a redirect",
  missing: "its view no longer renders it, or its template has changed; load the page again",
  cached: "it came from a cache; do not cache the HTML around a block",
  posted: "its page answered a POST, which is not repeated; give the block a url=",
};

const watched = new Map(); // by keyOf(ref): { standIn, stop, heard: { version, cause, pages } }
const views = new Map(); // by URL: { timer, isBusy, fails, pause, endedAt, wasForEchoes }
const marked = new WeakSet(); // elements that have data-dref-stale from us
const standIn = document.createElement("div"); // for all blocks, in the page's status
const held = new Map(); // by element that a refresh has left as it is: { isInUse(), start } of its block
const heldStandIn = document.createElement("div");
let recheck = 0;
let core;
let changes; // dref-changes.js

export function start(given, changesModule) {
  [core, changes] = [given, changesModule];
  const isText = (node) => node.nodeType === Node.TEXT_NODE;
  const matters = ({ type, target, addedNodes, removedNodes }) =>
    type === "characterData" ? !isText(target) : ![...addedNodes, ...removedNodes].every(isText);
  const observer = new MutationObserver((records) => records.some(matters) && review());
  observer.observe(document, { childList: true, characterData: true, subtree: true });
  document.addEventListener("visibilitychange", hurry);
  document.addEventListener("htmx:beforeHistorySave", () => changes.unnoted(markWithTemplates));
  addEventListener("online", hurry);
  addEventListener("focus", hurry); // the visitor may have signed in again
  review();
}

/** The blocks of a document, outer ones first: { start, end, outer, state }. */
function blocksIn(page) {
  changes.unnoted(() => markWithComments(page));
  const blocks = [];
  const open = [];
  const comments = document.createNodeIterator(page, NodeFilter.SHOW_COMMENT);
  for (let comment; (comment = comments.nextNode()); ) {
    if (comment.data === CLOSE && open.length) open.pop().end = comment;
    if (!comment.data.startsWith(OPEN)) continue;
    open.push({ start: comment, outer: open.at(-1), state: JSON.parse(comment.data.slice(OPEN.length)) });
    blocks.push(open.at(-1));
  }
  return blocks.filter(({ end }) => end).map(align);
}

function markWithComments(page) {
  for (const marker of page.querySelectorAll("template[data-dref-block]")) {
    const state = marker.getAttribute("data-dref-block");
    marker.replaceWith(document.createComment(state ? OPEN + state : CLOSE));
  }
}

/** For the moment in which the page is turned into HTML. */
function markWithTemplates() {
  for (const { start, end } of blocksIn(document)) {
    for (const comment of [start, end]) {
      const marker = document.createElement("template");
      marker.dataset.drefBlock = comment === start ? start.data.slice(OPEN.length) : "";
      comment.replaceWith(marker);
    }
  }
  queueMicrotask(review);
}

/** Makes both comments siblings. The parser parts them where the template leaves out <tbody> or an end tag. */
function align(block) {
  const { start, end } = block;
  if (start.parentNode === end.parentNode) return block;
  const next = start.nextElementSibling;
  if (next?.localName === "tbody" && next.contains(end)) next.prepend(start);
  while (!start.parentNode.contains(end)) start.parentNode.after(start);
  while (end.parentNode !== start.parentNode) end.parentNode.after(end);
  return block;
}

function contentOf({ start, end }) {
  const nodes = [];
  for (let node = start.nextSibling; node && node !== end; node = node.nextSibling) nodes.push(node);
  return nodes;
}

/** Changes the state. "<" and ">" are escaped as by the server, since the page may be turned into HTML again. */
function save(block, changes) {
  const text = JSON.stringify(Object.assign(block.state, changes));
  block.start.data = OPEN + text.replaceAll("<", "\\u003c").replaceAll(">", "\\u003e");
}

/** Always of this origin, whatever the comment says: the answer becomes part of the page. */
function urlOf({ state: { url } }) {
  if (url === "") return location.href.split("#")[0];
  return url?.startsWith("/") ? location.origin + url : null;
}

const keyOf = (ref) => `${ref["data-using"]} ${ref.name}`;
const heardOf = (ref) => watched.get(keyOf(ref))?.heard;

const isBehind = ({ state }) => state.refs.some((ref) => (heardOf(ref)?.version ?? ref.seen) !== ref.seen);

/** Whether anything but the refreshes of pages has changed a ref. After a fail-over a version may be lower. */
const hasCause = ({ state }) =>
  state.refs.some((ref) => {
    const [heard, seen] = [heardOf(ref), ref.seen];
    return heard && (seen === null || heard.cause > seen || heard.version < seen);
  });

/** The refs of a block with the versions that were heard. */
const refsAt = (versions, { state }) =>
  state.refs.map((ref) => ({ ...ref, seen: versions.get(keyOf(ref)) ?? ref.seen }));

/** Compares the blocks with what was heard: watches their refs, marks them, and plans requests. */
function review() {
  const blocks = blocksIn(document);
  watchAll(new Map(blocks.flatMap(({ state }) => state.refs.map((ref) => [keyOf(ref), ref]))));
  const reasons = new Map(); // by element
  for (const block of blocks) {
    const url = urlOf(block);
    if (isBehind(block) && url) plan(url, block);
    if (isBehind(block) && !url) fail(block, "posted");
    const refused = block.state.refs.map((ref) => core.whyStale(watched.get(keyOf(ref)).standIn)).find(Boolean);
    const reason = block.state.problem ?? refused;
    for (const node of contentOf(block)) if (node.dataset) reasons.set(node, reasons.get(node) ?? reason);
  }
  for (const [element, reason] of reasons) {
    if (reason) {
      marked.add(element);
      element.dataset.drefStale = reason;
    } else if (marked.delete(element)) delete element.dataset.drefStale;
  }
  core.markStale(standIn, blocks.map(({ state }) => state.problem).find(Boolean));
}

function watchAll(refs) {
  for (const [key, { stop }] of watched) if (!refs.has(key) && watched.delete(key)) stop();
  for (const [key, ref] of refs) {
    if (watched.has(key)) continue;
    const each = { standIn: document.createElement("div") };
    watched.set(key, each);
    new MutationObserver(review).observe(each.standIn, { attributes: true });
    each.stop = core.follow(each.standIn, ref, (heard) => {
      each.heard = heard;
      review();
    });
  }
}

function fail(block, problem, detail = "") {
  if (block.state.problem === problem) return;
  console.warn(`dref: a block is stale: ${PROBLEMS[problem]}.`, detail, block.start.parentNode);
  save(block, { problem });
}

function plan(url, { state }) {
  if (!views.has(url)) views.set(url, { fails: 0, pause: 0, endedAt: -Infinity });
  const view = views.get(url);
  if (view.timer || view.isBusy || document.hidden) return;
  const pages = Math.max(...state.refs.map((ref) => heardOf(ref)?.pages ?? 1));
  const wait = Math.max(GATHER, view.endedAt + view.pause - performance.now());
  view.timer = setTimeout(refresh, wait + Math.random() * Math.min(pages * SPREAD, MOST_SPREAD), url, view);
}

/** Ends the long pauses after failures. */
function hurry() {
  for (const view of views.values()) {
    if (!view.fails) continue;
    clearTimeout(view.timer);
    Object.assign(view, { timer: 0, pause: PAUSE });
  }
  review();
}

const blocksOf = (url) => blocksIn(document).filter((block) => urlOf(block) === url);

function failAll(url, problem, detail) {
  for (const block of blocksOf(url).filter(isBehind)) fail(block, problem, detail);
}

/**
 * Asks the view once for all its blocks.
 *
 * Echoes are changes that refreshes have made. They get one refresh, which shows what the views of other pages did. The
 * echoes of that one get none, so a view that changes what it watches comes to rest.
 */
async function refresh(url, view) {
  view.timer = 0;
  const behind = blocksOf(url).filter(isBehind);
  if (!behind.length || document.hidden) return;
  // Taken before the request: its answer has these changes, and perhaps not later ones.
  const versions = new Map([...watched].map(([key, { heard }]) => [key, heard?.version]));
  const isForEchoes = !view.fails && !behind.some(hasCause);
  const began = performance.now();
  if (isForEchoes && view.wasForEchoes && began - view.endedAt < CALM) {
    return behind.forEach((block) => save(block, { refs: refsAt(versions, block) }));
  }
  view.isBusy = true;
  const token = Math.random().toString(36).slice(2, 14).padEnd(1, "0");
  const slow = setTimeout(() => failAll(url, "slow"), SLOW);
  try {
    const [page, { morph }] = await Promise.all([render(url, view, token), core.load("morph")]);
    show(blocksOf(url), blocksIn(page), { token, versions, morph });
    view.fails = 0;
    document.dispatchEvent(new CustomEvent("dref:refresh", { detail: { url } }));
  } catch (error) {
    view.fails++;
    failAll(url, error.problem ?? "failed", error.message);
  }
  clearTimeout(slow);
  const endedAt = performance.now();
  const pause = Math.min(Math.max(PAUSE * 2 ** Math.max(view.fails - 1, 0), 2 * (endedAt - began)), LONGEST_PAUSE);
  Object.assign(view, { isBusy: false, wasForEchoes: isForEchoes, endedAt, pause });
  review();
}

const problem = (name, message = "") => Object.assign(new Error(message), { problem: name });

/** The view's answer as nodes. In a document, rows without their table would lose their tags, as a partial has them. */
async function render(url, view, token) {
  if (!view.isPartial) {
    const page = await download(url, token, "document");
    view.isPartial = !page.doctype && Boolean(page.querySelector(":is(head, body) > template[data-dref-block]"));
    if (!view.isPartial) return page;
  }
  const partial = document.createElement("template");
  partial.innerHTML = await download(url, token, "text");
  return partial.content;
}

/** Not fetch(): under Trusted Types only XMLHttpRequest turns an answer into a document without a policy. */
function download(url, token, responseType) {
  return new Promise((resolve, reject) => {
    const request = Object.assign(new XMLHttpRequest(), { responseType, timeout: TIMEOUT });
    request.open("GET", url);
    request.setRequestHeader("Accept", "text/html");
    request.setRequestHeader("Cache-Control", "no-cache");
    request.setRequestHeader("DRef-Refresh", token);
    request.onloadend = () => {
      const { status, response, responseURL } = request;
      if (status && responseURL !== new URL(url).href) reject(problem("redirected", responseURL));
      else if (status !== 200 || !response) reject(problem("failed", `status ${status}`));
      else resolve(response);
    };
    request.send();
  });
}

function byId(blocks) {
  const found = new Map(blocks.map(({ state }) => [state.id, []]));
  for (const block of blocks) found.get(block.state.id).push(block);
  return found;
}

function replaceContent(block, fresh, morph) {
  const old = contentOf(block);
  for (const element of held.keys()) if (old.some((node) => node.contains(element))) release(element);
  for (const [element, isInUse] of changes.unnoted(() => morph(old, fresh, block.end, changes))) {
    held.set(element, { isInUse, start: block.start });
    element.dataset.drefHeld = "";
  }
  // htmx keeps the addresses that it has read first, and does not notice new elements.
  for (const node of contentOf(block)) if (node.dataset) window.htmx?.process(node);
  reviewHeld();
}

function release(element) {
  held.delete(element);
  delete element.dataset.drefHeld;
}

/** Asks for a block again when the visitor is done with a part that was held. No event tells of every way to close one. */
function reviewHeld() {
  for (const [element, { isInUse, start }] of held) {
    if (isInUse()) continue;
    release(element);
    const block = blocksIn(document).find((each) => each.start === start);
    if (block) save(block, { refs: block.state.refs.map((ref) => ({ ...ref, seen: null })) });
  }
  core.markStale(heldStandIn, held.size > 0 && "held");
  clearTimeout(recheck);
  if (held.size) recheck = setTimeout(reviewHeld, RECHECK);
}

/** Puts the fresh blocks in the place of the old ones. Throws if there is none: then the page is another one. */
function show(old, fresh, { token, versions, morph }) {
  const [oldById, freshById] = [byId(old), byId(fresh)];
  const partnerOf = (block) => {
    const [ours, theirs] = [oldById.get(block.state.id), freshById.get(block.state.id)];
    return ours.length === theirs?.length ? theirs[ours.indexOf(block)] : undefined;
  };
  const isInner = ({ outer }) => Boolean(outer) && (old.includes(outer) || isInner(outer));
  const pairs = old.filter((block) => !isInner(block)).map((block) => [block, partnerOf(block)]);
  if (pairs.length && !pairs.some(([, partner]) => partner?.state.refresh === token)) {
    throw problem(pairs.some(([, partner]) => partner) ? "cached" : "missing");
  }
  for (const block of fresh) {
    save(block, { refs: refsAt(versions, block) });
    if (block.state.refresh !== token) fail(block, "cached");
  }
  for (const [block, partner] of pairs) {
    if (partner?.state.refresh === token) {
      replaceContent(block, contentOf(partner), morph);
      save(block, { refs: partner.state.refs, problem: undefined });
    } else if (isBehind(block)) {
      save(block, { refs: refsAt(versions, block) }); // it is asked for again with the next change
      fail(block, partner ? "cached" : "missing");
    }
  }
}
