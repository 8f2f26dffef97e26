// What is saved, logging out, sharing and rendering on a server. The node at DOTTED_GUARDED_SYNC needs tokens of DOTTED_SECRET.

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { Client, applyChanges, inDirectory, inMemory } from "dotted-client";
import * as hooks from "dotted-client/react";
import { createElement } from "react";
import { renderToString } from "react-dom/server";

const { DOTTED_SYNC: url, DOTTED_GUARDED_SYNC: guarded, DOTTED_SECRET: secret } = process.env;
const root = mkdtempSync(join(tmpdir(), "dotted-"));
const clients = [];
before(() => Promise.all([url, guarded].map((node) => command(node, "DOT.BUCKET", "SET", "s:", "FEED", "1h"))));
after(async () => {
  await Promise.all(clients.map((client) => client.close()));
  rmSync(root, { recursive: true });
});

async function open(options) {
  clients.push(await Client.open({ nodes: [url], storage: inMemory(), ...options }));
  return clients.at(-1);
}

async function command(node, ...words) {
  const headers = { "content-type": "application/json", authorization: `Basic ${btoa("backend:secret")}` };
  const request = { method: "POST", headers, body: JSON.stringify(words) };
  return (await (await fetch(node.replace("ws", "http").replace("sync", "command"), request)).json()).reply;
}

async function until(holds) {
  for (let tries = 0; !holds(); tries += 1) {
    assert.ok(tries < 3000, String(holds));
    await setTimeout(10);
  }
}

function tokenOf(dotted) {
  const text = [{ alg: "HS256" }, { exp: 4e9, dotted }].map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".");
  return `${text}.${createHmac("sha256", secret).update(text).digest("base64url")}`;
}

test("a document, its collection and its client agree on what is saved, also after the document is closed", async () => {
  const client = await open({ online: false });
  const [notes, others, note] = [await client.collection("s:{a}"), await client.collection("s:{b}"), await client.document("s:{a}1")];
  const seen = [note, notes, client, others].map((source) => {
    const states = [source.saved];
    source.on("saved", (saved) => states.push(saved));
    return states;
  });
  await note.edit((draft) => draft.set([], 1));
  await note.close();
  await assert.rejects(client.synced(AbortSignal.timeout(10)), /not in the cluster/);
  client.setOnline(true);
  await notes.synced();
  assert.equal(await command(url, "JSON.GET", "s:{a}1"), "1");
  const way = ["cluster", "saving", "device", "cluster"];
  assert.deepEqual(seen, [way.slice(0, 3), way, way, ["cluster"]]);
});

test("a collection with an edit that its token does not allow says so", async () => {
  await command(guarded, "JSON.SET", "s:{c}1", "$", "1");
  const client = await open({ nodes: [guarded], token: tokenOf({ read: ["s:{c}"] }) });
  const [notes, note] = [await client.collection("s:{c}"), await client.document("s:{c}1")];
  await note.synced().then(() => note.edit((draft) => draft.set([], 2))).then(() => note.close());
  await until(() => notes.status.problem === "forbidden");
  assert.deepEqual([notes.saved, client.saved], ["device", "device"]);
});

for (const [name, storage] of Object.entries({ memory: inMemory(), directory: inDirectory(join(root, "starts")) })) {
  test(`a start opens only the documents in a ${name} that have unsent edits`, async () => {
    const first = await open({ storage });
    for (const number of [1, 2, 3]) await first.document(`s:${name}${number}`).then((it) => it.edit((draft) => draft.set([], 1)));
    await first.synced();
    first.setOnline(false);
    await first.document(`s:${name}2`).then((it) => it.edit((draft) => draft.set([], 2)));
    await first.close();
    const opened = [];
    const second = await open({ storage: { ...storage, open: (key, onWrite) => (opened.push(key), storage.open(key, onWrite)) } });
    await second.synced();
    assert.deepEqual([opened, await command(url, "JSON.GET", `s:${name}2`)], [[`s:${name}2`], "2"]);
  });
}

test("erasing tells what is unsent, and then leaves nothing of the client", async () => {
  const directory = join(root, "erased");
  const client = await open({ storage: inDirectory(directory), online: false });
  const key = await (await client.collection("s:{d}")).create({ text: "private" });
  writeFileSync(join(directory, "settings"), "");
  await assert.rejects(client.erase(), (error) => error.message.includes(key));
  const told = [];
  assert.equal(await client.erase((unsent) => (told.push(unsent), false)), false);
  assert.deepEqual([told, await client.keys()], [[new Map([[key, 1]])], [key]]);
  assert.equal(await client.erase(() => true), true);
  await assert.rejects(client.document(key), /erased/);
  assert.deepEqual(readdirSync(directory), ["settings"]);
});

for (const isAsked of [true, false]) {
  test(`sharing a document and taking it back shows in an open collection ${isAsked ? "after renewToken" : "by itself"}`, async () => {
    const [own, shared] = [`s:{e}${isAsked}:own`, `s:{e}${isAsked}:shared`];
    await command(guarded, "JSON.MSET", own, "$", "1", shared, "$", "2");
    let write = [own];
    const client = await open({ nodes: [guarded], token: () => tokenOf({ write }), tokenCheckMs: isAsked ? Infinity : 50 });
    const notes = await client.collection("s:{e}");
    await notes.synced();
    for (write of [[own, shared], [own]]) {
      if (isAsked) await client.renewToken();
      await until(() => notes.keys.join() === write.join());
    }
  });
}

test("the members of a snapshot have the order of the value, whatever the order of the edits", async () => {
  const list = await (await open({ online: false })).document("s:order");
  void list.snapshot;
  for (const item of ["tea", "\uff5e", "apples", "10", "😀", "__proto__", "9", "milk", "Tea"]) {
    await list.edit((draft) => draft.set(["items", item], { [item]: 1, a: 2 }));
    assert.equal(JSON.stringify(list.snapshot), JSON.stringify(list.value));
  }
});

test("many changes of one edit copy each part of a snapshot once, and modify neither it nor themselves", () => {
  const freeze = (value) => (Object.values(value).forEach((it) => typeof it === "object" && freeze(it)), Object.freeze(value));
  const changes = freeze([
    { kind: "splice", path: ["list"], index: 0, removed: 0, inserted: 1, values: [{ n: 0 }] },
    { kind: "value", path: ["list", 0, "n"], value: 1 },
    ...[[1, "b", "B"], [3, "", "-"], [0, "a", ""]].map(([index, removed, inserted]) => ({ kind: "text", path: ["text"], index, removed, inserted })),
    { kind: "removed", path: ["old"] },
  ]);
  assert.deepEqual(applyChanges(freeze({ list: [2], old: 1, text: "abcd" }), changes), { list: [{ n: 1 }, 2], text: "Bc-d" });
});

test("the hooks render on a server, without a client or a key", () => {
  function App() {
    const [note, { collection, keys }] = [hooks.useDocument("note"), hooks.useCollection(undefined)];
    const values = [hooks.useValue(note), hooks.useItem(collection, undefined), hooks.useSaved(hooks.useClient()), hooks.useDocument(undefined, "note")];
    const lists = [keys, hooks.useItems(collection), hooks.useConflicts(note), hooks.usePresence(note)];
    const text = `${hooks.useStatus(note).state} ${values.every((it) => it === undefined)} ${lists.flat().length}`;
    return createElement("textarea", { ref: hooks.useTextarea(note, ["text"]), placeholder: text });
  }
  const client = () => assert.fail("a server opens no client");
  assert.equal(renderToString(createElement(hooks.ClientProvider, { client }, createElement(App))), '<textarea placeholder="offline true 0"></textarea>');
});
