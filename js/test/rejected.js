// Refused and stranded edits, and rights that come and go. The node at DOTTED_GUARDED_SYNC needs tokens of DOTTED_SECRET.

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { afterEach, before, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { Client, inMemory } from "dotted-client";
import { DottedProvider } from "dotted-client/yjs";
import * as Y from "yjs";

const url = process.env.DOTTED_GUARDED_SYNC;
const LIBRARY = `#!lua name=rejected
redis.register_function('check_report', function(keys, args)
  for _, change in ipairs(cjson.decode(args[1]).changes) do
    if change.path[1] == 'approved' then return {'/approved', 'Only a manager approves a report.'} end
    if change.path[1] == 'sealed' then return 'This text is sealed.' end
    if change.path[1] == 'site' and redis.call('EXISTS', change.new) == 0 and string.find(keys[1], 'visit') then return 'No such site.' end
    if change.path[1] == 'code' then redis.call('JSON.SET', keys[1], '$.code', cjson.encode(string.upper(change.new))) end
  end
end)`;
const clients = [];

before(async () => {
  await command("FUNCTION", "LOAD", LIBRARY);
  await command("DOT.BUCKET", "SET", "r:", "FEED", "1h", "CHECK", "check_report");
});
afterEach(() => Promise.all(clients.splice(0).map((client) => client.close())));

async function command(...words) {
  const headers = { "content-type": "application/json", authorization: `Basic ${btoa("backend:secret")}` };
  const request = { method: "POST", headers, body: JSON.stringify(words) };
  return (await (await fetch(url.replace("ws", "http").replace("sync", "command"), request)).json()).reply;
}

const store = (key, value) => command("JSON.SET", key, "$", JSON.stringify(value));
const stored = async (key) => JSON.parse(await command("JSON.GET", key));

async function until(holds) {
  for (let tries = 0; !(await holds()); tries += 1) {
    assert.ok(tries < 3000, String(holds));
    await setTimeout(10);
  }
}

function tokenOf(dotted, exp = 4e9) {
  const encode = (part) => Buffer.from(JSON.stringify(part)).toString("base64url");
  const signed = `${encode({ alg: "HS256" })}.${encode({ exp, dotted })}`;
  return `${signed}.${createHmac("sha256", process.env.DOTTED_SECRET).update(signed).digest("base64url")}`;
}

async function open({ rights = () => ({ write: ["r:"] }), storage = inMemory(), ...options } = {}) {
  clients.push(await Client.open({ nodes: [url], storage, token: () => tokenOf(rights()), ...options }));
  return clients.at(-1);
}

test("a refused edit is taken back whole, and is listed until it is dismissed, also after a restart", async () => {
  await store("r:refused", { approved: false, visits: 0 });
  const storage = inMemory();
  let client = await open({ storage });
  const counts = [];
  client.on("rejected", (all) => counts.push(all.length));
  const report = await client.document("r:refused");
  await report.synced();
  await report.edit((draft) => {
    draft.set(["approved"], true);
    draft.set(["by"], "Ann");
  });
  await report.edit((draft) => draft.add(["visits"], 1));
  await until(() => report.rejected.length === 1 && report.unsent === 0);
  assert.deepEqual([report.value, await stored("r:refused")], Array(2).fill({ approved: false, visits: 1 }));
  assert.deepEqual([counts, client.saved], [[1], "device"]);

  await client.close();
  client = await open({ storage });
  const [{ id, ...edit }] = await client.rejected();
  const changes = [{ path: ["approved"], old: false, new: true }, { path: ["by"], new: "Ann" }];
  assert.deepEqual(edit, { key: "r:refused", cause: "refused", reason: "Only a manager approves a report.", changes });
  await assert.rejects(client.erase(), /r:refused/);
  assert.equal(await client.dismissRejected({ key: edit.key, id }), true);
  assert.deepEqual(await client.rejected(), []);
  await until(() => client.saved === "cluster");
});

test("edits that a deletion has stranded are listed, and do not count as saved", async () => {
  await store("r:{stranded}:1", { site: "Roof" });
  const client = await open();
  const all = await client.collection("r:{stranded}:");
  await all.synced();
  client.setOnline(false);
  const report = await client.document("r:{stranded}:1");
  await report.edit((draft) => draft.set(["findings"], "a day of work"));
  await report.close();
  await command("DEL", report.key);
  client.setOnline(true);
  await until(async () => (await client.rejected()).length === 1);
  const [edit] = await client.rejected();
  assert.deepEqual([edit.cause, edit.changes[0].new, client.saved], ["deleted", { site: "Roof", findings: "a day of work" }, "device"]);
  await client.dismissRejected(edit);
  await until(() => client.saved === "cluster");
});

test("a user who leaves a team loses its documents but no unsent edit, and gets all back", async () => {
  const keys = [1, 2, 3].map((id) => `r:{team}:${id}`);
  for (const key of keys) await store(key, { state: "open" });
  let write = ["r:{team}:"];
  const client = await open({ rights: () => ({ write }) });
  const team = await client.collection("r:{team}:");
  await team.synced();
  client.setOnline(false);
  const report = await client.document(keys[0]);
  await report.edit((draft) => draft.set(["state"], "done"));
  await report.close();
  write = ["r:{other}:"];
  client.setOnline(true);
  await until(() => team.status.problem === "forbidden" && !team.keys.includes(keys[1]) && !team.keys.includes(keys[2]));
  assert.equal((await team.get(keys[1])) ?? null, null);
  assert.deepEqual([...(await client.unsent()).keys()], [keys[0]]);

  write = ["r:{team}:"];
  await client.renewToken();
  await until(() => team.keys.length === keys.length);
  await until(async () => (await stored(keys[0])).state === "done");
});

test("an app can stop waiting for the right to write", async () => {
  await store("r:read", { title: "Roof" });
  const report = await (await open({ rights: () => ({ read: ["r:"] }) })).document("r:read");
  await report.synced();
  await report.edit((draft) => draft.set(["title"], "Cellar"));
  await until(() => report.status.problem === "forbidden");
  assert.deepEqual(report.rejected, []);
  assert.equal(await report.rejectUnsent("Guests only read."), true);
  await until(() => report.value?.title === "Roof");
  assert.deepEqual(report.rejected[0].changes[0].new, { title: "Cellar" });
});

test("edits of several documents are checked in their order, also after a restart and while the documents are closed", async () => {
  const storage = inMemory();
  const offline = await open({ storage, online: false });
  const numbers = [...Array(20).keys()];
  for (const number of numbers) {
    const [visit, site] = [await offline.document(`r:{order}:a-visit:${number}`), await offline.document(`r:{order}:site:${number}`)];
    await site.edit((draft) => draft.set([], { name: "Roof" }));
    await visit.edit((draft) => draft.set(["site"], site.key));
  }
  await offline.close();
  const client = await open({ storage });
  await client.document("r:{order}:a-visit:19");
  await client.synced();
  assert.deepEqual(await client.rejected(), []);
  for (const number of numbers) assert.deepEqual(await stored(`r:{order}:a-visit:${number}`), { site: `r:{order}:site:${number}` });
});

test("the next edit replaces a value that the check has rewritten", async () => {
  await store("r:code", {});
  const report = await (await open()).document("r:code");
  await report.synced();
  for (let number = 0; number < 20; number += 1) {
    await report.edit((draft) => draft.set(["code"], "first"));
    await setTimeout(number % 4);
    await report.edit((draft) => draft.set(["code"], `next${number}`));
    await report.synced();
    await until(() => report.value.code === report.value.code.toUpperCase());
    assert.deepEqual([await stored("r:code"), report.allConflicts()], [{ code: `NEXT${number}` }, []]);
  }
});

test("refused defaults do not show as synced", async () => {
  const report = await (await open()).document("r:defaults");
  await report.initialize({ approved: true });
  await until(() => report.status.state === "failed");
  assert.match(report.status.message, /Only a manager/);
  assert.equal(await command("EXISTS", "r:defaults"), 0);
});

test("an expired token is no lack of a network", async () => {
  let expiry = 1;
  const client = await open({ token: () => tokenOf({ write: ["r:"] }, expiry) });
  const [report, all] = [await client.document("r:{expired}:1"), await client.collection("r:{expired}:")];
  await until(() => [report, all].every((it) => it.status.problem === "forbidden"));
  assert.match(report.status.message, /expired/);
  expiry = 4e9;
  await until(() => [report, all].every((it) => it.status.state === "synced"));
});

test("a reader that undoes its edit has nothing left to send", async () => {
  await store("r:undone", { title: "Roof" });
  const client = await open({ rights: () => ({ read: ["r:"] }) });
  const report = await client.document("r:undone");
  await report.synced();
  await report.edit((draft) => draft.set(["title"], "Cellar"));
  await until(() => report.status.problem === "forbidden");
  await report.undo();
  await until(() => report.status.state === "synced" && client.saved === "cluster");
  assert.deepEqual([report.value, report.unsent, report.rejected], [{ title: "Roof" }, 0, []]);
});

test("a new document is uploaded although the storage has filled up", async () => {
  const memory = inMemory();
  let isFull = false;
  const write = (log) => (...given) => (isFull ? Promise.reject(new Error("no space left")) : log.write(...given));
  const client = await open({ storage: { ...memory, open: (key) => memory.open(key).then((log) => ({ ...log, write: write(log) })) }, online: false });
  const report = await client.document("r:full");
  await report.edit((draft) => draft.set(["title"], "Roof"));
  isFull = true;
  client.setOnline(true);
  await until(async () => (await stored("r:full"))?.title === "Roof");
  isFull = false;
  await until(() => client.saved === "cluster");
});

test("refused rich text is listed in words, and its provider stops", async () => {
  await store("r:rich", {});
  const report = await (await open()).document("r:rich");
  await report.synced();
  const doc = new Y.Doc();
  const provider = new DottedProvider(report, ["sealed"], doc);
  const refused = new Promise((resolve) => provider.on("refused", resolve));
  for (const word of ["Loose ", "tiles"]) doc.getText().insert(doc.getText().length, word);
  await refused;
  await until(() => report.status.state === "synced");
  assert.deepEqual(report.rejected.flatMap((edit) => edit.changes), [{ path: ["sealed"], new: "Loose tiles" }]);
  doc.destroy();
});
