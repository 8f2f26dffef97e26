// Collections in Node, against the node at DOTTED_SYNC.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { Client, inDirectory, inMemory } from "dotted-client";

const url = process.env.DOTTED_SYNC;
const root = mkdtempSync(join(tmpdir(), "dotted-"));
const clients = [];
before(() => command("DOT.BUCKET", "SET", "c:", "FEED", "1h"));
after(async () => {
  await Promise.all(clients.map((client) => client.close()));
  rmSync(root, { recursive: true });
});

async function open(prefix, options = {}) {
  const client = await Client.open({ nodes: [url], storage: inMemory(), ...options });
  clients.push(client);
  return [await client.collection(prefix), client];
}

async function command(...words) {
  const request = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(words) };
  return (await (await fetch(url.replace("ws", "http").replace("sync", "command"), request)).json()).reply;
}

async function until(holds) {
  for (let tries = 0; !(await holds()); tries += 1) {
    assert.ok(tries < 3000, String(holds));
    await setTimeout(10);
  }
}

/** Returns a WebSocket class that records the keys of the documents that it opens. */
function recording(opened) {
  return class extends WebSocket {
    send(bytes) {
      if (bytes[2] === 0) opened.push(new TextDecoder().decode(bytes.subarray(4, 4 + bytes[3])));
      super.send(bytes);
    }
  };
}

test("a new device gets all documents, keeps them offline, and later transfers only what changed", async () => {
  for (let n = 0; n < 40; n += 1) await command("JSON.SET", `c:{a}${n}`, "$", `{"n":${n}}`);
  await command("SET", "c:{a}string", "no document");
  const [storage, opened] = [inDirectory(join(root, "a")), []];
  const [first, firstClient] = await open("c:{a}", { storage });
  await first.synced();
  assert.equal(first.keys.length, 40);
  await firstClient.close();

  await command("JSON.SET", "c:{a}1", "$.n", "100");
  await command("DEL", "c:{a}2", "c:{a}3");
  await command("JSON.SET", "c:{a}3", "$", "300");
  const [notes, client] = await open("c:{a}", { storage, online: false, WebSocket: recording(opened) });
  assert.deepEqual([notes.keys.length, await notes.get("c:{a}1"), notes.status.state], [40, { n: 1 }, "offline"]);
  assert.deepEqual(await client.keys(), notes.keys);
  client.setOnline(true);
  await notes.synced();
  assert.deepEqual(await Promise.all([1, 2, 3].map((n) => notes.get(`c:{a}${n}`))), [{ n: 100 }, undefined, 300]);
  assert.deepEqual([...new Set(opened)].sort(), ["c:{a}1", "c:{a}2", "c:{a}3"]);
});

test("creations, edits and deletions reach another device live, also from offline", async () => {
  const [[hers, ann], [his, bob]] = [await open("c:{b}", { online: false }), await open("c:{b}")];
  const changed = new Set();
  his.on("change", (keys) => keys.forEach((key) => changed.add(key)));
  const [kept, brief] = [await hers.create({ title: "kept" }), await hers.create({ title: "brief" })];
  await hers.delete(brief);
  await assert.rejects(hers.delete("other"), /must start with/);
  assert.deepEqual(hers.keys, [kept]);
  ann.setOnline(true);
  await until(() => his.keys.length === 1 && changed.has(kept));
  assert.deepEqual([await his.get(kept), await command("EXISTS", brief)], [{ title: "kept" }, 0]);

  const { keys } = his;
  const note = await ann.document(kept);
  await note.edit((draft) => draft.set(["title"], "edited"));
  await until(async () => (await his.get(kept)).title === "edited");
  assert.equal(his.keys, keys);
  await his.delete(kept);
  await until(() => note.status.state === "deleted" && hers.keys.length === 0);
  await Promise.all([hers.synced(), his.synced()]);
  assert.deepEqual([his.keys, await bob.unsent()], [[], new Map()]);
});

test("a created document wins against the initial values of another device", async () => {
  const [[notes], [, phone]] = [await open("c:{i}"), await open("c:{none}", { online: false })];
  // Among initial values a hash would choose the winner, so one document is not enough.
  const opened = [];
  for (let number = 0; number < 12; number += 1) {
    const key = await notes.create({ title: number, lines: [number] });
    const note = await phone.document(key, { initial: { title: "Untitled", lines: [] } });
    await note.edit((draft) => draft.set(["read"], true));
    opened.push(note);
  }
  await notes.synced();
  phone.setOnline(true);
  for (const [number, note] of opened.entries()) {
    await note.synced();
    assert.deepEqual(note.value, { title: number, lines: [number], read: true });
  }
});

test("a change that was reported while its document was open is fetched after that is closed", async () => {
  await command("JSON.SET", "c:{c}1", "$", "1");
  let isDeaf = false;
  class Deaf extends (recording([])) {
    set onmessage(receive) {
      super.onmessage = (event) => (isDeaf && new Uint8Array(event.data)[2] !== 11) || receive(event);
    }
  }
  const [notes, client] = await open("c:{c}", { WebSocket: Deaf });
  const document = await client.document("c:{c}1");
  await Promise.all([document.synced(), notes.synced()]);
  isDeaf = true;
  await command("JSON.SET", "c:{c}1", "$", "2");
  await setTimeout(300);
  await document.close();
  isDeaf = false;
  await until(async () => (await notes.get("c:{c}1")) === 2);
});

test("a damaged list is rebuilt from the feed, and a prefix without a feed says so", async () => {
  await command("JSON.SET", "c:{d}1", "$", "1");
  const storage = inMemory();
  const [first, client] = await open("c:{d}", { storage });
  await first.synced();
  await client.close();
  const log = await storage.open("\0collection:c:{d}");
  const text = new TextDecoder().decode((await log.read(true)).bytes);
  await log.write(new TextEncoder().encode(text.replaceAll('"add"', "add")), true);
  const [notes, again] = await open("c:{d}", { storage });
  await notes.synced();
  assert.deepEqual(notes.keys, ["c:{d}1"]);
  const other = await again.collection("none:");
  await until(() => other.status.message?.includes("DOT.BUCKET SET"));
});

test("a stale copy that is opened offline does not stay listed", async () => {
  await command("JSON.SET", "c:{g}x", "$", '{"a":1}');
  const [, client] = await open("c:{other}");
  const first = await client.document("c:{g}x");
  await first.synced();
  await first.close();
  await command("DEL", "c:{g}x");
  const notes = await client.collection("c:{g}");
  await notes.synced();
  client.setOnline(false);
  const stale = await client.document("c:{g}x");
  await until(() => notes.keys.length === 1);
  await stale.close();
  client.setOnline(true);
  await until(() => notes.keys.length === 0);
});

test("a collection is synced only once its creations and deletions are uploaded", async () => {
  const [notes] = await open("c:{h}");
  for (let round = 0; round < 5; round += 1) {
    const key = await notes.create({ round });
    await notes.synced();
    assert.equal(await command("EXISTS", key), 1);
    await notes.delete(key);
    await notes.synced();
    assert.equal(await command("EXISTS", key), 0);
  }
});

const INTERRUPTIONS = {
  "the app opens the document": (client, key) => client.document(key),
  "the app opens and closes the document": (client, key) => client.document(key).then((document) => document.close()),
  "the device goes offline": (client) => client.setOnline(false),
};

for (const [name, interrupt] of Object.entries(INTERRUPTIONS)) {
  test(`a list that follows only events equals the copies if ${name} at any step of a download`, async () => {
    for (let step = 0; ; step += 1) {
      const key = `c:{${name} ${step}}`;
      let [stepsLeft, interruption] = [Infinity, undefined];
      const counted = (log, operation) => async (...given) => {
        if (stepsLeft-- === 0) interruption = Promise.resolve(interrupt(client, key));
        return log[operation](...given);
      };
      const memory = inMemory();
      const openLog = (key) => memory.open(key).then((log) => ({ ...log, read: counted(log, "read"), write: counted(log, "write") }));
      await command("JSON.SET", key, "$", '"old"');
      const [list, client] = await open(key, { storage: { ...memory, open: openLog } });
      await list.synced();
      let shown = list.get(key);
      await shown;
      list.on("change", () => (shown = list.get(key)));

      stepsLeft = step;
      await command("JSON.SET", key, "$", '"new"');
      await until(async () => interruption !== undefined || (await shown) === "new");
      stepsLeft = Infinity;
      await interruption;
      await until(async () => (await list.get(key)) === (await shown));
      client.setOnline(true);
      await until(async () => (await shown) === "new");
      await client.close();
      if (!interruption) return assert.ok(step > 4, "the download has used the storage");
    }
  });
}
