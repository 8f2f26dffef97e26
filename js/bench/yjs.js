// The cost of a keystroke through the Yjs provider, beside y-websocket: node bench/yjs.js ws://127.0.0.1:PORT/sync
//
// It needs an idle node, and `npm install --no-save y-websocket@2.1.0`. One device types, and another one follows. The CPU time is that of
// both devices and the server. The server of y-websocket runs in this process, and stores nothing.

import { once } from "node:events";
import { createRequire } from "node:module";
import { setImmediate } from "node:timers/promises";

import { Client, inMemory } from "dotted-client";
import { DottedProvider } from "dotted-client/yjs";
import { WebSocket, WebSocketServer } from "ws";
import { WebsocketProvider } from "y-websocket";
import * as Y from "yjs";

const ROUNDS = 5;
const KEYSTROKES = 20_000;
/** The typist waits for the follower after so many keystrokes. */
const BURST = 20;
const url = process.argv[2];
const key = `bench:${crypto.randomUUID()}`;

async function command(...words) {
  const request = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(words) };
  const response = await fetch(url.replace(/^ws/, "http").replace(/sync$/, "command"), request);
  return (await response.json()).reply;
}

async function cpuMicroseconds() {
  const { user, system } = process.cpuUsage();
  const ofNode = [...(await command("INFO", "cpu")).matchAll(/used_cpu_(?:sys|user):([\d.]+)/g)];
  return ofNode.reduce((sum, [, seconds]) => sum + 1e6 * seconds, user + system);
}

/** Each burst has two backspaces, and every fifth starts at another place. */
async function measure(name, bind, storedBytes) {
  const [typist, follower] = [new Y.Doc(), new Y.Doc()];
  await bind(typist);
  await bind(follower);
  const text = typist.getText();
  let caret = 0;
  for (let round = 1; round <= ROUNDS; round += 1) {
    const before = await cpuMicroseconds();
    for (let stroke = 1; stroke <= KEYSTROKES; stroke += 1) {
      if (stroke % (5 * BURST) === 1) caret = (stroke * 7919) % (text.length + 1);
      if (stroke % 10 === 5) text.delete(--caret, 1);
      else text.insert(caret++, "etaoin shrdlu"[stroke % 13]);
      await setImmediate();
      while (stroke % BURST === 0 && follower.getText().length !== text.length) await new Promise((resolve) => follower.once("update", resolve));
    }
    const cost = ((await cpuMicroseconds()) - before) / KEYSTROKES;
    const size = storedBytes && ((await storedBytes()) / Y.encodeStateAsUpdate(typist).length).toFixed(2);
    console.log([name, round * KEYSTROKES, cost.toFixed(0), size].join("\t"));
  }
}

console.log("provider\tkeystrokes\tµs each\tstored, to Yjs' encoding");
const server = new WebSocketServer({ host: "127.0.0.1", port: 0 });
server.on("connection", createRequire(import.meta.url)("y-websocket/bin/utils").setupWSConnection);
await once(server, "listening");
const options = { WebSocketPolyfill: WebSocket, disableBc: true };
await measure("y-websocket", (doc) => new WebsocketProvider(`ws://127.0.0.1:${server.address().port}`, "room", doc, options));

async function bindDotted(doc) {
  const client = await Client.open({ nodes: [url], storage: inMemory() });
  return new DottedProvider(await client.document(key), ["body"], doc);
}
await measure("dotted", bindDotted, () => command("MEMORY", "USAGE", key));
await command("DEL", key);
process.exit();
