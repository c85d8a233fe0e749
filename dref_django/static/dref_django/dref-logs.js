/* dref-logs.js: keeps a page's place in the logs that it follows. dref.js loads it. Apache-2.0. See docs/guide/browser.md.
 *
 * A cursor is one call of `follow`: { name, callback, after, last, remember, ticket, isStopped }. Once the server has
 * answered, it also has `position`. Every later connection asks for what comes after that, so no event comes twice.
 */

// While this page waits in the back/forward cache, other pages of its tab may be given events.
let absences = 0;
addEventListener("pagehide", () => absences++);

/** What the server is asked for. */
export function request(cursor) {
  const { name, last, ticket } = cursor;
  if (cursor.absences !== absences) cursor.position = remembered(cursor) || cursor.position || cursor.after;
  cursor.absences = absences;
  const from = cursor.position ? { after: cursor.position } : { last: Math.min(last ?? 0, Number.MAX_SAFE_INTEGER) };
  return { name, ...from, ...(ticket && { ticket }) };
}

/** Tells the callback what a message of the type "events" has brought. */
export function receive(cursor, { events, position }) {
  for (const event of events) tell(cursor, event);
  if (!cursor.isStopped) move(cursor, position);
}

function tell(cursor, { value, position, when, gap = false, error }) {
  if (cursor.isStopped) return;
  const { name, callback } = cursor;
  if (error) console.warn(`dref: an event of the log "${name}" cannot be shown: ${error}`);
  move(cursor, position);
  try {
    callback(value, { name, position, when: new Date(when), gap, error });
  } catch (thrown) {
    console.error(thrown);
  }
}

const storageKey = ({ name, remember }) => `dref.log:${JSON.stringify([name, remember])}`;

const remembered = (cursor) => withStorage(cursor, (storage) => storage.getItem(storageKey(cursor)));

function move(cursor, position) {
  cursor.position = position;
  withStorage(cursor, (storage) => storage.setItem(storageKey(cursor), position));
}

/** A browser may refuse its storage, and the storage may be full. */
function withStorage(cursor, use) {
  try {
    return cursor.remember ? use(sessionStorage) : undefined;
  } catch (error) {
    console.error(`dref: this tab cannot store its position in the log "${cursor.name}"`, error);
    cursor.remember = false;
  }
}
