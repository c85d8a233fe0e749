/* dref-timer.js: decides when a timed block is refreshed. dref-block.js loads it. Apache-2.0.
 *
 * A block is timed if its state has `every`, in seconds. The timer adds two times to that state:
 *   shown   when the page got the block's content
 *   due     when the block must be refreshed
 * They are from Date.now(), which goes on while the computer sleeps, and still holds when htmx or Turbo restores a page.
 */

// Milliseconds.
const AIM = 1500; // after the pointer has moved, in which a click is likely
const LONGEST_WAIT = 10000; // for the pointer to rest
const LONGEST_TIMEOUT = 5000; // a timeout stands still while the computer sleeps

const isTimed = ({ state }) => Boolean(state.every);

export class Timer {
  #save;
  #review;
  #timeout = 0;
  #pointer; // its last event, unless a click has followed
  #waitingSince = new WeakMap(); // by the first mark of a block

  /** `save(block, changes)` changes a block's state. `review()` is called when a block may be due. */
  constructor(save, review) {
    this.#save = save;
    this.#review = review;
    for (const type of ["pointermove", "pointerdown"]) addEventListener(type, (event) => (this.#pointer = event), true);
    addEventListener("click", () => (this.#pointer = undefined), true);
  }

  isDue({ state }) {
    const now = Date.now();
    return now >= state.due || now < state.shown; // the second means that the clock was changed
  }

  /** Starts the interval of new blocks, and sets a timeout for the next one that will be due. */
  schedule(blocks) {
    const now = Date.now();
    const timed = blocks.filter(isTimed);
    this.restart(timed.filter(({ state }) => !state.due));
    const waits = timed.map(({ state }) => state.due - now).filter((wait) => wait > 0);
    clearTimeout(this.#timeout);
    if (waits.length && !document.hidden) this.#timeout = setTimeout(this.#review, Math.min(...waits, LONGEST_TIMEOUT));
  }

  /** Begins the next interval, which is longer by `delay` milliseconds. */
  restart(blocks, delay = 0) {
    const now = Date.now();
    for (const block of blocks.filter(isTimed)) {
      const { every, shown = now } = block.state;
      this.#save(block, { shown: Math.min(shown, now), due: now + 1000 * every + delay });
      this.#waitingSince.delete(block.start);
    }
  }

  /** Makes the block due now. */
  expire(block) {
    if (isTimed(block)) this.#save(block, { due: Date.now() });
  }

  /** Of the blocks of one view, those that may change now. `isBehind(block)` says whether one needs to. */
  changeable(blocks, isBehind) {
    const now = Date.now();
    const timed = blocks.filter(isTimed);
    if (timed.some(hasSelection)) {
      for (const { start } of timed) this.#waitingSince.set(start, now);
      return [];
    }
    // All timed blocks wait together, since one that grows moves those below it.
    if (!timed.some((block) => this.#isAimedAt(block))) return blocks;
    for (const { start, state } of timed.filter(isBehind)) {
      if (!this.#waitingSince.has(start)) this.#waitingSince.set(start, Math.min(state.due ?? now, now));
    }
    const isOverdue = timed.some(({ start }) => now - this.#waitingSince.get(start) >= LONGEST_WAIT);
    return isOverdue ? blocks : blocks.filter((block) => !isTimed(block));
  }

  #isAimedAt(block) {
    if (!this.#pointer || performance.now() - this.#pointer.timeStamp > AIM) return false;
    const { clientX: x, clientY: y } = this.#pointer;
    const box = rangeOf(block).getBoundingClientRect(); // this includes the gaps between rows
    return box.left <= x && x <= box.right && box.top <= y && y <= box.bottom;
  }
}

function rangeOf({ start, end }) {
  const range = new Range();
  range.setStartAfter(start);
  range.setEndBefore(end);
  return range;
}

/** A live list in the admin names the selector of its ticked rows. An action must get all of them. */
function hasSelection(block) {
  const selector = document.querySelector("[data-dref-paused-by]")?.dataset.drefPausedBy;
  const ticked = selector && document.querySelector(selector);
  return Boolean(ticked) && rangeOf(block).intersectsNode(ticked);
}
