// Runs the recipe of docs/internals/format.md: node other_language.js PORT LUA JS PROGRAM. Prints what the program returns.
const [port, SCRIPT, recipe, program] = process.argv.slice(2);
const socket = require("node:net").connect(Number(port), "127.0.0.1").setEncoding("latin1");
const waiting = [];
let received = "";

function send(command) {
  const parts = command.map((part) => Buffer.from(part).toString("latin1"));
  socket.write(`*${parts.length}\r\n${parts.map((part) => `$${part.length}\r\n${part}\r\n`).join("")}`, "latin1");
  return new Promise((resolve, reject) => waiting.push((reply) => (reply instanceof Error ? reject : resolve)(reply)));
}

// The reply that begins at `at`, and its end. Undefined if it is not complete yet.
function parse(at) {
  const end = received.indexOf("\r\n", at);
  if (end < 0) return undefined;
  const kind = received[at], line = received.slice(at + 1, end), size = Number(line);
  at = end + 2;
  if (kind === "-") return [new Error(line), at];
  if (kind === "$" && size < 0) return [null, at];
  if (kind === "$") return received.length < at + size + 2 ? undefined : [received.substr(at, size), at + size + 2];
  const items = [];
  while (items.length < size) {
    const item = parse(at);
    if (!item) return undefined;
    items.push(item[0]);
    at = item[1];
  }
  return [items, at];
}

socket.on("data", (text) => {
  received += text;
  for (let reply; (reply = parse(0)); received = received.slice(reply[1])) waiting.shift()(reply[0]);
});

const AsyncFunction = (async () => {}).constructor;
new AsyncFunction("send", "SCRIPT", `${recipe}\n${program}`)(send, SCRIPT)
  .then((result) => console.log(String(result)), (error) => console.log(error.message))
  .finally(() => socket.end());
