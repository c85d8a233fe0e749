/* dref-connection.js: the page's connection to the server; see docs/protocol.md. dref.js loads it. Apache-2.0. */

const SUBPROTOCOL = "dref.v1";
const STEPS = [0.2, 0.5, 1, 2, 5, 10, 20, 30]; // seconds before each try; each is shortened by up to a half
const STABLE = 10000; // milliseconds until a connection counts as stable
const PATIENCE = 20; // seconds until the server says hello
const PROBE = 2.5; // seconds for an answer after sleep or a new network
const REJOIN = 5000; // milliseconds, or up to twice as many, until a room is tried again
const BATCH = 30000; // characters of one message, about

/** Connects when something is wanted, and again when the connection breaks. The arguments are those of dref.js. */
export function open({ settings, items, watchers, rooms, calls, status, setStatus, matches, hold, settle, load }) {
  const asked = new Set(); // what this connection watches
  let Events; // of dref-events.js, once it is needed
  let socket = null;
  let ready = false; // the server has said hello
  let readyAt = Infinity; // as performance.now()
  let fails = 0;
  let retry = 0;
  let rejoining = 0;
  let watchdog = 0;
  let silence = PATIENCE;

  /** Asks the server for what is newly watched, and ends the rest. */
  function ask() {
    const added = [...watchers.keys()].filter((name) => !asked.has(name));
    const gone = [...asked].filter((name) => !watchers.has(name));
    added.forEach(asked.add, asked);
    gone.forEach(asked.delete, asked);
    for (const name of items.keys()) if (!isWatched(name)) items.delete(name);
    for (const batch of batches(gone)) send({ type: "unwatch", ...split(batch) });
    for (const batch of batches(added)) send({ type: "watch", ...split(batch), resume: positions(batch) });
    // What we hold under a prefix may have been deleted since.
    const held = [...items.keys()].filter((name) => !asked.has(name) && added.some((watched) => matches(watched, name)));
    for (const batch of batches(held)) send({ type: "watch", resume: positions(batch) });
    for (const call of calls.values()) {
      if (!call.sent) socket.send(call.text);
      clearTimeout(call.timer);
      call.sent = true;
    }
  }

  /** Portions of names for one message each. */
  function* batches(names) {
    let batch = [];
    let size = 0;
    for (const name of names) {
      size += 2 * JSON.stringify(name).length + 80;
      if (size > BATCH && batch.length) {
        yield batch;
        batch = [];
        size = 0;
      }
      batch.push(name);
    }
    if (batch.length) yield batch;
  }

  const isWatched = (name) => watchers.has(name) || [...watchers.keys()].some((watched) => matches(watched, name));

  const split = (batch) => ({
    names: batch.filter((name) => !name.endsWith("*")),
    prefixes: batch.filter((name) => name.endsWith("*")).map((name) => name.slice(0, -1)),
  });

  function positions(batch) {
    const held = batch.filter((name) => items.has(name));
    return Object.fromEntries(held.map((name) => [name, [items.get(name).epoch, items.get(name).version]]));
  }

  const send = (message) => socket.send(JSON.stringify(message));

  const isWanted = () => watchers.size || rooms.size || calls.size;

  function connect() {
    clearTimeout(retry);
    retry = 0;
    if (socket || !isWanted()) return;
    setStatus(fails || status.state === "reconnecting" ? "reconnecting" : "connecting");
    const { drefUrl: url, drefEventsUrl: eventsUrl } = settings;
    const isStream = eventsUrl && (!url || fails % 2);
    if (isStream && !Events) return load("events").then((module) => connect(({ Events } = module)));
    const address = new URL(url, location.href);
    address.protocol = address.protocol.replace("http", "ws");
    const opened = isStream ? new Events(eventsUrl, wanted) : new WebSocket(address, SUBPROTOCOL);
    socket = opened;
    silence = PATIENCE;
    opened.onmessage = (event) => {
      if (opened !== socket) return;
      receive(JSON.parse(event.data));
      listen();
    };
    opened.onclose = (event) => opened === socket && lost(event.code);
    listen();
  }

  const wanted = () => ({ ...split([...watchers.keys()]), resume: positions([...items.keys()]) });

  /** Gives up a silent connection. */
  function listen(seconds = silence) {
    clearTimeout(watchdog);
    watchdog = setTimeout(() => {
      const old = socket;
      lost(0);
      old?.close();
    }, seconds * 1000);
  }

  function lost(code) {
    socket = null;
    ready = false;
    asked.clear();
    clearTimeout(watchdog);
    setStatus("reconnecting");
    for (const [id, call] of calls) {
      if (call.room) call.sent = false;
      else if (call.sent) settle({ type: "error", id, code: "outcome-unknown", message: "the connection broke" });
    }
    // Not after each success: a server that accepts and then closes would be tried five times a second.
    if (performance.now() - readyAt > STABLE) fails = 0;
    readyAt = Infinity;
    if (code === 4429) fails = Math.max(fails, 5);
    const step = STEPS[Math.min(fails++, STEPS.length - 1)];
    clearTimeout(retry);
    retry = setTimeout(connect, step * 1000 * (1 - Math.random() / 2));
  }

  function receive(message) {
    if (settle(message)) return;
    const item = items.get(message.name);
    switch (message.type) {
      case "hello":
        silence = 2.5 * message.heartbeat;
        ready = true;
        readyAt = performance.now();
        if (socket instanceof WebSocket) settings.drefEventsUrl = ""; // websockets work here
        setStatus("connected", false);
        rejoin();
        return ask();
      case "snapshot":
        return isWatched(message.name) && take(message, message.text, message.epoch);
      case "current":
        return document.getElementsByName(message.name).forEach((element) => element.restore?.());
      case "splice": {
        if (!item) return;
        const fits = item.version === message.base && message.end <= item.text.length;
        const text = fits && item.text.slice(0, message.start) + message.insert + item.text.slice(message.end);
        if (fits && text.length === message.size) return take(message, text, item.epoch);
        return send({ type: "resync", names: [message.name] });
      }
      case "ping":
        send({ type: "pong", ping: message.ping });
        return setStatus("connected", Boolean(message.stale));
      case "error":
        if (message.rooms) lostRooms(message);
        console.warn(`dref: ${message.message}`, message);
        document.dispatchEvent(new CustomEvent("dref:error", { detail: message }));
    }
  }

  /** A page whose connection broke has left its rooms. */
  function rejoin() {
    if (!ready) return;
    const called = [...calls.values()].map(({ room }) => room); // these ask for themselves
    for (const batch of batches([...rooms].filter((room) => !called.includes(room)))) send({ type: "join", rooms: batch });
  }

  /** The page has lost these rooms: for good, or until the server can write again. */
  function lostRooms({ code, rooms: lost }) {
    if (code === "forbidden" || code === "too-many") return lost.forEach((room) => rooms.delete(room));
    clearTimeout(rejoining);
    rejoining = setTimeout(rejoin, REJOIN * (1 + Math.random()));
  }

  function take(message, text, epoch) {
    const { name, version, deleted = false } = message;
    let value;
    try {
      value = JSON.parse(text);
    } catch {
      return send({ type: "resync", names: [name] }); // the splice met another text of the same length
    }
    hold({ name, text, value, epoch, version, deleted });
  }

  /** Connects at once, or expects an answer soon. */
  function check() {
    if (document.visibilityState === "hidden") return;
    if (!ready) return connect();
    send({ type: "unwatch" }); // answered at once
    listen(PROBE);
  }

  addEventListener("online", check);
  addEventListener("pageshow", check);
  document.addEventListener("visibilitychange", check);

  return { isReady: () => ready, flush: () => (ready ? ask() : retry || connect()) };
}
