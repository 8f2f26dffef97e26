// Refused and stranded edits, and rights that come and go. The node at DOTTED_GUARDED_SYNC needs tokens of DOTTED_SECRET.

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { afterEach, before, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { Client, inMemory } from "dotted-client";

const url = process.env.DOTTED_GUARDED_SYNC;
const LIBRARY = `#!lua name=rejected
redis.register_function('check_report', function(keys, args)
  for _, change in ipairs(cjson.decode(args[1]).changes) do
    if change.path[1] == 'approved' then return {'/approved', 'Only a manager approves a report.'} end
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

function tokenOf(dotted) {
  const encode = (part) => Buffer.from(JSON.stringify(part)).toString("base64url");
  const signed = `${encode({ alg: "HS256" })}.${encode({ exp: 4e9, dotted })}`;
  return `${signed}.${createHmac("sha256", process.env.DOTTED_SECRET).update(signed).digest("base64url")}`;
}

async function open({ rights = () => ({ write: ["r:"] }), storage = inMemory() } = {}) {
  clients.push(await Client.open({ nodes: [url], storage, token: () => tokenOf(rights()) }));
  return clients.at(-1);
}

test("a refused edit is taken back, and is listed until it is dismissed, also after a restart", async () => {
  await store("r:refused", { approved: false, visits: 0 });
  const storage = inMemory();
  let client = await open({ storage });
  const counts = [];
  client.on("rejected", (all) => counts.push(all.length));
  const report = await client.document("r:refused");
  await report.synced();
  await report.edit((draft) => {
    draft.set(["approved"], true);
    draft.add(["visits"], 1);
  });
  await until(() => report.rejected.length === 1 && report.unsent === 0);
  assert.deepEqual([report.value, await stored("r:refused")], Array(2).fill({ approved: false, visits: 1 }));
  assert.deepEqual([counts, client.saved], [[1], "device"]);

  await client.close();
  client = await open({ storage });
  const [{ id, ...edit }] = await client.rejected();
  const changes = [{ path: ["approved"], old: false, new: true }];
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
