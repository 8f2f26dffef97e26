// The package in Node, against the node at DOTTED_SYNC. The one at DOTTED_GUARDED_SYNC needs tokens of DOTTED_SECRET.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHmac } from "node:crypto";
import { once } from "node:events";
import { cpSync, mkdtempSync, readFileSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { Worker } from "node:worker_threads";

import { Client, DvvSet, inDirectory, inMemory } from "dotted-client";

const url = process.env.DOTTED_SYNC;
const root = mkdtempSync(join(tmpdir(), "dotted-"));
const clients = [];
after(async () => {
  await Promise.all(clients.map((client) => client.close()));
  rmSync(root, { recursive: true });
});

async function open(key, options = {}) {
  const client = await Client.open({ nodes: [url], storage: inMemory(), ...options });
  clients.push(client);
  return [await client.document(key), client];
}

async function command(...words) {
  const request = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(words) };
  return (await (await fetch(url.replace("ws", "http").replace("sync", "command"), request)).json()).reply;
}

async function until(holds) {
  for (let tries = 0; !holds(); tries += 1) {
    assert.ok(tries < 3000, String(holds));
    await setTimeout(10);
  }
}

test("edits, events and presence reach another device, past a node that is down", async () => {
  const [[ann], [bob]] = [await open("a"), await open("a", { nodes: [url.replace("/sync", "/none"), url] })];
  await ann.edit((draft) => {
    draft.set([], { list: [1, 2], n: 0.1 });
    draft.setText(["note"], "a 🦀 walks");
  });
  await until(() => bob.get(["n"]) === 0.1);
  const changes = [];
  bob.on("change", (some) => changes.push(...some));
  await ann.edit((draft) => draft.splice(["note"], 5, 5, "runs"));
  await until(() => bob.get(["note"]) === "a 🦀 runs");
  const replay = (text, { index, removed, inserted }) => text.slice(0, index) + inserted + text.slice(index + removed.length);
  assert.equal(changes.reduce(replay, "a 🦀 walks"), "a 🦀 runs");
  await bob.edit((draft) => {
    draft.move(["list"], 0, 1);
    draft.insert(["list"], 0, null);
    draft.push(["list"], {});
    draft.remove(["list", 1]);
    draft.add(["n"], 2);
  });
  await bob.synced();
  assert.equal(await command("JSON.GET", "a"), '{"list":[null,1,{}],"n":2.1,"note":"a 🦀 runs"}');
  assert.ok(await bob.undo());
  assert.deepEqual(bob.get(["list"]), [1, 2]);
  await ann.setPresence({ cursor: 3 });
  await until(() => bob.peers[0]?.state.cursor === 3);
  await ann.close();
  await until(() => bob.peers.length === 0);
});

test("a bad edit changes nothing", async () => {
  const [document] = await open("b", { online: false });
  const steps = [["set", ["x"], NaN], ["set", ["x"]], ["set", "x", 1], ["insert", ["l"], 3, 1], ["remove", ["l", -1]], ["add", ["n"], "1"]];
  for (const [name, ...given] of steps) {
    await assert.rejects(document.edit((draft) => (draft.set(["first"], 1), draft[name](...given))));
  }
  await assert.rejects(document.edit(async () => {}), /async/);
  assert.equal(document.value, null);
  await assert.rejects(document.synced(AbortSignal.timeout(10)), /offline/);
});

test("a value that JSON cannot hold is refused, not emptied", async () => {
  const [document] = await open("j", { online: false });
  class Account {
    #balance = 5;
    get balance() {
      return this.#balance;
    }
  }
  for (const value of [new Map([[1, 2]]), /a/, new Blob(["a"]), new ArrayBuffer(2), new Error("a"), new Date(NaN), new Account()]) {
    await assert.rejects(document.edit((draft) => draft.set([], { value })), /not a JSON value/);
  }
  await document.edit((draft) => draft.set([], { day: new Date(0), bare: Object.create(null) }));
  assert.deepEqual(document.value, { day: "1970-01-01T00:00:00.000Z", bare: {} });
});

function sign(grant) {
  const encode = (part) => Buffer.from(JSON.stringify(part)).toString("base64url");
  const text = [{ alg: "HS256" }, { exp: 4e9, dotted: grant }].map(encode).join(".");
  return `${text}.${createHmac("sha256", process.env.DOTTED_SECRET).update(text).digest("base64url")}`;
}

test("a forbidden document asks for a new token", async () => {
  let write = [];
  const token = () => sign({ write });
  const [document] = await open("shared", { nodes: [process.env.DOTTED_GUARDED_SYNC], token });
  await until(() => document.status.state === "failed");
  write = ["shared"];
  await until(() => document.status.state === "synced");
});

test("initialize stores and uploads the values of a new document, and the option initial does neither", async () => {
  const storage = inMemory();
  const [offline, client] = await open("initialized", { storage, online: false });
  assert.equal(await offline.initialize({ title: "Rome" }), true);
  assert.equal(offline.saved, "device");
  await client.document("opened", { initial: { title: "Untitled" } });
  await client.close();

  const [document, restarted] = await open("initialized", { storage });
  assert.deepEqual(document.value, { title: "Rome" });
  assert.equal((await restarted.document("opened")).value, null);
  await document.synced();
  assert.equal(document.saved, "cluster");
  assert.equal(await command("JSON.GET", "initialized"), '{"title":"Rome"}');
});

test("a reader that initializes is synced, and shows the document once a writer creates it", async () => {
  const nodes = [process.env.DOTTED_GUARDED_SYNC];
  const [reader, client] = await open("news", { nodes, token: () => sign({ read: ["news"] }) });
  await reader.initialize({ headline: "", tags: ["none"] });
  await reader.synced();
  await client.synced();
  const [writer] = await open("news", { nodes, token: () => sign({ write: ["news"] }) });
  await writer.edit((draft) => draft.set([], { headline: "Rain", tags: ["weather"] }));
  await until(() => reader.value.headline === "Rain");
  await reader.synced();
  assert.deepEqual([reader.value, reader.unsent], [writer.value, 0]);
});

test("a directory of release 0.2.0 opens, and its offline edit is uploaded", async () => {
  const directory = join(root, "released");
  cpSync(new URL("released/9bbccc8", import.meta.url), directory, { recursive: true });
  const [document, client] = await open("released", { storage: inDirectory(directory) });
  await document.synced();
  assert.deepEqual([await client.keys(), await client.persistent], [["released"], true]);
  assert.equal(await command("JSON.GET", "released"), '{"count":3,"note":"é🦀"}');
});

test("a step does not replace a value of another type", async () => {
  const [document] = await open("g", { online: false });
  const value = { l: [{ a: 1 }], n: 5, s: "plain" };
  let late;
  await document.edit((draft) => (late = draft).set([], value));
  const steps = [
    [/index must be a number/, "set", ["l", "0"], 9],
    [/push at \["n"\]: expected array, found number/, "push", ["n"], 1],
    [/expected number, found string/, "add", ["s"], 1],
    [/JSON.TOTEXT/, "splice", ["s"], 0, 0, "x"],
    [/surrogate/, "set", ["s"], "🦀".slice(1)],
  ];
  for (const [why, name, ...given] of steps) await assert.rejects(document.edit((draft) => draft[name](...given)), why);
  await document.edit((draft) => [["n", "x", "y"], ["l", "0", "a"], ["q", "x", "y"]].forEach((path) => draft.remove(path)));
  assert.throws(() => late.set([], 1), /only until/);
  assert.deepEqual(document.value, value);
});

test("devices edit a string together once the backend has made it a text", async () => {
  await command("JSON.SET", "h", "$", '{"s":"hello"}');
  await command("JSON.TOTEXT", "h", "$.s");
  const both = [await open("h"), await open("h")];
  for (const [document, client] of both) await document.synced().then(() => client.setOnline(false));
  await both[0][0].edit((draft) => draft.splice(["s"], 0, 0, "<"));
  await both[1][0].edit((draft) => draft.splice(["s"], 5, 0, ">"));
  both.forEach(([, client]) => client.setOnline(true));
  await until(() => both.every(([document]) => document.get(["s"]) === "<hello>"));
});

test("a token function that never returns is asked again", async () => {
  let asked = 0;
  const [document] = await open("i", { token: () => (asked++ === 0 ? new Promise(() => {}) : "") });
  await document.synced();
  assert.equal(asked, 2);
});

test("an edit that cannot be stored is rejected and never sent", async () => {
  const [storage, disk] = [inMemory(), { isFull: false }];
  const failing = async (key) => {
    const log = await storage.open(key);
    return { ...log, write: (...given) => (disk.isFull ? Promise.reject(new Error("disk full")) : log.write(...given)) };
  };
  const [document] = await open("c", { storage: { open: failing } });
  await document.edit((draft) => draft.add([], 1));
  await document.synced();
  disk.isFull = true;
  await assert.rejects(document.edit((draft) => draft.add([], 10)), /disk full/);
  disk.isFull = false;
  await document.edit((draft) => draft.add([], 100));
  await document.synced();
  assert.deepEqual([document.value, await command("JSON.GET", "c")], [101, "101"]);
});

test("files survive a kill, are locked, and a copy of them merges with the original", async () => {
  const [original, copy] = [join(root, "original"), join(root, "copy")];
  const program = `import { Client, inDirectory } from "dotted-client";
    const client = await Client.open({ nodes: ["${url}"], storage: inDirectory(${JSON.stringify(original)}), online: false });
    await (await client.document("d")).edit((draft) => draft.add(["n"], 1));`;
  const run = (more) => execFileSync(process.execPath, ["--input-type=module", "-e", program + more], { stdio: "pipe" });
  assert.throws(() => run("process.kill(process.pid, 'SIGKILL')"));
  run("");
  cpSync(original, copy, { recursive: true });
  const both = await Promise.all([original, copy].map((path) => open("d", { storage: inDirectory(path), online: false })));
  assert.throws(() => run(""), /is in use by process/);
  for (const [index, [document, client]] of both.entries()) {
    await document.edit((draft) => (draft.add(["n"], 10), draft.set(["who"], index)));
    client.setOnline(true);
    assert.deepEqual(await client.keys(), ["d"]);
  }
  await until(() => both.every(([document]) => document.get(["n"]) === 22));
  assert.deepEqual([both[0][0].conflicts(), both[0][0].siblings(["who"]).sort()], [[["who"]], [0, 1]]);
});

test("a deleted document refuses edits until it is reset", async () => {
  const [document] = await open("e");
  await document.edit((draft) => draft.set([], [1]));
  await document.synced();
  await command("DEL", "e");
  await until(() => document.status.state === "deleted");
  await assert.rejects(document.edit((draft) => draft.push([], 2)), /deleted/);
  await document.reset();
  await document.edit((draft) => draft.push([], 3));
  await document.synced();
  assert.equal(await command("JSON.GET", "e"), "[3]");
});

test("a device brings back a deleted document from its copy", async () => {
  const [document] = await open("undeleted");
  await command("JSON.SET", "undeleted", "$", '{"list":[1]}');
  await until(() => document.value?.list !== undefined);
  await document.edit((draft) => draft.push(["list"], 2));
  await document.synced();
  assert.equal(await document.undelete(), false);
  await command("DEL", "undeleted");
  await until(() => document.status.state === "deleted");
  assert.equal(await document.undelete(), true);
  await document.synced();
  assert.deepEqual([await command("JSON.GET", "undeleted"), document.unsent], ['{"list":[1,2]}', 0]);
  await document.delete();
  await until(() => document.status.state === "deleted");
  assert.equal(await document.undelete(), false);
});

test("a DVV set keeps concurrent values and drops those that a write has seen", () => {
  const first = DvvSet.from().update("a", "v1");
  const merged = first.update("a", { v: 2 }, first.context).sync(first.update("b", "v3", first.context));
  assert.deepEqual(DvvSet.from(merged.bytes).values, [{ v: 2 }, "v3"]);
  assert.deepEqual(merged.update("a", "v4", merged.context).sync(merged).values, ["v4"]);
  assert.throws(() => DvvSet.from(Uint8Array.of(1, 2, 3)));
});

test("edits of closed documents and of an earlier client are uploaded", async () => {
  const storage = inDirectory(join(root, "uploads"));
  const [first, offline] = await open("up:0", { storage, online: false });
  await first.close();
  for (let at = 0; at < 20; at += 1) {
    const document = await offline.document(`up:${at}`);
    await document.edit((draft) => draft.add([], 1));
    assert.equal(document.unsent, 1);
    await document.close();
  }
  assert.equal((await offline.unsent()).size, 20);
  await offline.close();
  const [late, client] = await open("up:late", { storage });
  await Promise.all([late.edit((draft) => draft.set([], 1)), late.close(), client.document("up:3")]);
  for (let tries = 0; (await client.unsent()).size > 0; tries += 1) {
    assert.ok(tries < 1000);
    await setTimeout(10);
  }
  assert.equal((await command("KEYS", "up:*")).length, 21);
});

test("initial values lose against edits, and count once", async () => {
  const start = async () => {
    const [, client] = await open("other");
    const board = await client.document("board", { initial: { title: "Untitled", columns: ["todo"] } });
    await board.synced();
    return board;
  };
  const laptop = await start();
  await laptop.edit((draft) => (draft.set(["title"], "My trip"), draft.push(["columns"], "done")));
  await laptop.synced();
  const phone = await start();
  assert.deepEqual([phone.value, phone.conflicts()], [{ title: "My trip", columns: ["todo", "done"] }, []]);
});

test("the lock of an ended process holds nobody up when its id is in use again", { skip: process.platform !== "linux" }, async () => {
  const path = join(root, "reused");
  const log = await inDirectory(path).open("key");
  const folder = join(path, readdirSync(path)[0]);
  const identity = readFileSync(join(folder, `lock-${process.pid}`), "utf8");
  await assert.rejects((await import("../dist/files.js?second-copy")).inDirectory(path).open("key"), /is in use/);
  await log.close();
  writeFileSync(join(folder, `lock-${process.ppid}`), identity.replace(/^\d+/, process.ppid));
  // Earlier releases left the file empty.
  writeFileSync(join(folder, `lock-${readdirSync("/proc/self/task").find((id) => id !== String(process.pid))}`), "");
  await (await inDirectory(path).open("key")).close();
  writeFileSync(join(folder, `lock-${process.ppid}`), "");
  await assert.rejects(inDirectory(path).open("key"), /is in use by process/);
});

test("the import succeeds without the module, and a use of it fails", async () => {
  const copy = join(root, "bundled");
  for (const name of ["dist", "package.json"]) cpSync(name, join(copy, name), { recursive: true, filter: (path) => !path.endsWith(".wasm") });
  await assert.rejects((await import(join(copy, "dist/node.js"))).init(), /dotted\.wasm/);
});

test("a worker thread holds a lock until it is terminated", { skip: process.platform !== "linux" }, async (context) => {
  const path = join(root, "worker");
  const program = `const { parentPort, workerData } = require("node:worker_threads");
    parentPort.ref();
    import("./dist/files.js").then((files) => files.inDirectory(workerData).open("key")).then(() => parentPort.postMessage("open"));`;
  const worker = new Worker(program, { eval: true, workerData: path, execArgv: [] });
  context.after(() => worker.terminate());
  await once(worker, "message");
  await assert.rejects(inDirectory(path).open("key"), /is in use/);
  await worker.terminate();
  await (await inDirectory(path).open("key")).close();
});
