// The Yjs provider, on three nodes at DOTTED_NODES. The last test kills the first of them.

import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { Client, inMemory } from "dotted-client";
import { DottedProvider, readYDoc } from "dotted-client/yjs";
import * as Y from "yjs";

const nodes = process.env.DOTTED_NODES.split(" ");
const devices = [];
afterEach(() => Promise.all(devices.splice(0).map((device) => device.close())));
const random = (count) => crypto.getRandomValues(new Uint32Array(1))[0] % count;

async function command(node, ...words) {
  const request = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(words) };
  return (await (await fetch(nodes[node].replace("ws", "http").replace("sync", "command"), request)).json()).reply;
}

async function until(holds) {
  for (let tries = 0; !(await holds()); tries += 1) {
    assert.ok(tries < 3000, String(holds));
    await setTimeout(20);
  }
}

const columnOf = (board) => ["todo", "done"].find((column) => board[column].some(({ id }) => id === "card"));
const bodyOf = (board) => board[columnOf(board)].find(({ id }) => id === "card").body;
const textOf = (board) => readYDoc(bodyOf(board)).getText().toString();

async function open(key, { storage = inMemory(), online = true, doc = new Y.Doc() } = {}) {
  const client = await Client.open({ nodes, storage, online });
  const board = await client.document(key);
  await until(() => board.value);
  const errors = [];
  const provider = new DottedProvider(board, [columnOf(board.value), { id: "card" }, "body"], doc, { onError: (error) => errors.push(error) });
  const close = async () => {
    doc.destroy();
    await client.close();
  };
  devices.push({ client, board, provider, storage, errors, text: doc.getText(), close });
  return devices.at(-1);
}

async function start(key, count, options) {
  await command(2, "JSON.SET", key, "$", JSON.stringify({ todo: [{ id: "other" }, { id: "card" }], done: [] }));
  const started = [];
  while (started.length < count) started.push(await open(key, options));
  return started;
}

function move(board) {
  const from = columnOf(board.value);
  return board.edit((draft) => draft.moveTo([from, { id: "card" }], [from === "todo" ? "done" : "todo", 0]));
}

test("deleted words leave the stored updates, whether they go at once or key by key", async () => {
  const [{ board, text }] = await start("erased", 1);
  const hasSecret = async () => {
    await board.synced();
    const { logs } = bodyOf(JSON.parse(await command(2, "JSON.GET", "erased")));
    return logs.flatMap(Object.values).some((update) => Buffer.from(update, "base64").includes("secret"));
  };
  for (const lengths of [[6], [1, 1, 1, 1, 1, 1]]) {
    text.insert(0, "secret words");
    await until(hasSecret);
    lengths.forEach((length) => text.delete(0, length));
    await until(async () => !(await hasSecret()));
  }
  assert.equal(textOf(board.value), " words words");
});

test("earlier content is stored, and typing stays out of the document's undo", async () => {
  const doc = new Y.Doc();
  doc.getText().insert(0, "one");
  const [{ board, text }] = await start("undo", 1, { doc });
  await move(board);
  text.insert(3, " two");
  assert.deepEqual([await board.undo(), await board.undo(), columnOf(board.value)], [true, false, "todo"]);
  text.insert(7, " three");
  await board.redo();
  assert.deepEqual([columnOf(board.value), textOf(board.value)], ["done", "one two three"]);
  await board.synced();
  assert.equal((await open("undo")).board.unsent, 0, "opening writes nothing");
});

test("status and awareness follow the connection", async () => {
  const [ann, bob] = await start("awareness", 2);
  const names = () => [...bob.provider.awareness.getStates().values()].flatMap(({ name }) => name ?? []).join();
  ann.provider.awareness.setLocalStateField("name", "ann");
  await until(() => names() === "ann" && ann.provider.synced);
  const events = [];
  ann.provider.on("status", ({ status }) => events.push(status));
  ann.provider.once("synced", (isSynced) => events.push(isSynced));
  ann.client.setOnline(false);
  await until(() => names() === "");
  ann.client.setOnline(true);
  await until(() => names() === "ann" && ann.provider.synced);
  assert.deepEqual(events, ["disconnected", false, "connected"]);
  ann.provider.disconnect();
  ann.text.insert(0, "meanwhile");
  await until(() => names() === "");
  ann.provider.connect();
  await until(() => bob.text.toString() === "meanwhile");
});

test("the editor that was used last shows its caret, however many are open", async () => {
  const [ann, bob] = await start("carets", 2);
  const editorsOf = ({ board }) => Array.from({ length: 30 }, (_, at) => new DottedProvider(board, [`field${at}`], new Y.Doc()));
  const [hers, his] = [ann, bob].map(editorsOf);
  const user = { name: "Ann".repeat(30) };
  hers.forEach(({ awareness }) => awareness.setLocalStateField("user", user));
  for (const at of [0, 29]) {
    hers[at].awareness.setLocalStateField("cursor", at + 1);
    await until(() => [...his[at].awareness.getStates().values()].some(({ cursor }) => cursor === at + 1));
  }
  [...hers, ...his].forEach(({ doc }) => doc.destroy());
});

test("a large paste that is deleted again is no longer stored", async () => {
  const [{ board, text }] = await start("paste", 1);
  text.insert(0, "Hello");
  text.insertEmbed(5, { image: "x".repeat(500_000) });
  await board.synced();
  text.delete(5, 1);
  await board.synced();
  assert.equal(textOf(board.value), "Hello");
  assert.ok(JSON.stringify(board.value).length < 1_000);
});

test("a deleted paste is no longer stored in the log of a concurrent start", async () => {
  const editors = await start("starts", 2);
  for (const { client } of editors) client.setOnline(false);
  for (const { text } of editors) text.insert(0, "x".repeat(200_000));
  for (const { client } of editors) client.setOnline(true);
  const [{ board, text }] = editors;
  await until(() => text.length === 400_000);
  text.delete(1, 399_999);
  await board.synced();
  assert.equal(textOf(board.value), "x");
  assert.ok(JSON.stringify(board.value).length < 1_000);
});

test("typing is listed if a stale copy has removed the update before it", async () => {
  const [office, field] = await start("stale", 2);
  field.text.insert(0, "Seen.");
  await until(() => office.text.toString() === "Seen.");
  const form = office.board.value;
  field.text.insert(5, " ");
  await until(() => office.text.toString() === "Seen. ");
  field.client.setOnline(false);
  field.text.insert(6, "Do not enter!");
  [office, field].forEach(({ provider }) => provider.destroy());
  await office.board.edit((draft) => draft.set([], { ...form, title: "Roof" }));
  await office.board.synced();
  field.client.setOnline(true);
  const listed = () => office.board.allConflicts().flatMap(({ values }) => values.map((log) => readYDoc(log).getText().toString()));
  await until(() => listed().includes("Seen. Do not enter!"));
});

test("a text is stored whole after a failed write, a cleared place and a restored record", async () => {
  const storage = inMemory();
  let isFull = false;
  const openLog = async (key) => {
    const log = await storage.open(key);
    return { ...log, write: (...all) => (isFull ? Promise.reject(new Error("full")) : log.write(...all)) };
  };
  const [{ board, text, errors }] = await start("whole", 1, { storage: { ...storage, open: openLog } });
  await board.synced();
  isFull = true;
  text.insert(0, "a");
  await until(() => errors.length > 0);
  isFull = false;
  await until(() => textOf(board.value) === "a");
  await board.edit((draft) => draft.remove(["todo", 1, "body"]));
  text.insert(1, "b");
  assert.equal(textOf(board.value), "ab");
  await board.edit((draft) => draft.remove(["todo", 1]));
  text.insert(2, "c");
  await board.undo();
  assert.equal(textOf(board.value), "abc");
});

const REMOVALS = {
  place: (draft) => draft.remove(["todo", 1, "body"]),
  contents: (draft) => draft.set(["todo", 1, "body"], {}),
  record: (draft) => draft.remove(["todo", 1]),
};
for (const [what, removal] of Object.entries(REMOVALS)) {
  for (const first of ["remover", "typist"]) {
    test(`a text is restored whole if its ${what} is removed during typing, the editors are closed, and the ${first} syncs first`, async () => {
      const [remover, typist] = await start(`removed:${what}:${first}`, 2);
      // Each starts a log of its own.
      remover.text.insert(0, "one ");
      typist.text.insert(0, "two ");
      await until(() => remover.text.length === 8 && typist.text.length === 8);
      const order = first === "remover" ? [remover, typist] : [typist, remover];
      order.forEach(({ client }) => client.setOnline(false));
      typist.text.insert(4, "and ");
      order.forEach(({ provider }) => provider.destroy());
      await remover.board.edit(removal);
      let announced = [];
      remover.board.on("conflicts", (all) => (announced = all));
      for (const { client, board } of order) {
        client.setOnline(true);
        await board.synced();
      }
      await until(() => announced.length > 0);
      const [{ id, values }] = announced;
      assert.equal(readYDoc(values[1].body ?? values[1]).getText().toString(), typist.text.toString());
      await remover.board.resolve(id, 1);
      assert.deepEqual([textOf(remover.board.value), announced], [typist.text.toString(), []]);
    });
  }
}

test("typing follows a record in an object, and never creates one that is gone", async () => {
  await command(2, "JSON.SET", "keyed", "$", JSON.stringify({ byId: { e1: { id: "e1", title: "Taxi" } }, archive: {} }));
  const client = await Client.open({ nodes, storage: inMemory() });
  const board = await client.document("keyed");
  await board.synced();
  const doc = new Y.Doc();
  new DottedProvider(board, ["byId", "e1", "body"], doc, { onError: () => {} });
  devices.push({ close: () => (doc.destroy(), client.close()) });
  const text = doc.getText();
  text.insert(0, "a");
  await board.edit((draft) => draft.moveTo(["byId", "e1"], ["archive", "e1"]));
  text.insert(1, "b");
  assert.deepEqual(board.value.byId, {});
  assert.equal(readYDoc(board.value.archive.e1.body).getText().toString(), "ab");
  await board.edit((draft) => draft.remove(["archive", "e1"]));
  text.insert(2, "c");
  assert.deepEqual(board.value, { byId: {}, archive: {} });
  await board.undo();
  assert.equal(readYDoc(board.value.archive.e1.body).getText().toString(), "abc");
});

test("an editor keeps to its record beside another one with the same id", async () => {
  const [{ board }] = await start("namesake", 1);
  await board.edit((draft) => draft.set([], { cards: { 1: { id: 1 } }, archive: {} }));
  const doc = new Y.Doc();
  new DottedProvider(board, ["cards", "1", "body"], doc, { onError() {} });
  const text = doc.getText();
  text.insert(0, "a");
  await board.edit((draft) => draft.set(["users"], [{ id: 1 }]));
  await board.edit((draft) => draft.moveTo(["cards", "1"], ["archive", "1"]));
  text.insert(1, "b");
  assert.equal(readYDoc(board.value.archive[1].body).getText().toString(), "ab");
  await board.edit((draft) => draft.remove(["archive", "1"]));
  text.insert(2, "c");
  assert.deepEqual(board.value, { cards: {}, archive: {}, users: [{ id: 1 }] });
  doc.destroy();
});

test("the remover of a record in an object is told of the typing in it", async () => {
  await command(2, "JSON.SET", "keyed:removed", "$", JSON.stringify({ byId: { e1: { id: "e1", title: "Taxi" } } }));
  const clients = await Promise.all([0, 1].map(() => Client.open({ nodes, storage: inMemory() })));
  devices.push(...clients);
  const [remover, typist] = await Promise.all(clients.map((client) => client.document("keyed:removed")));
  await Promise.all([remover.synced(), typist.synced()]);
  clients[1].setOnline(false);
  const doc = new Y.Doc();
  new DottedProvider(typist, ["byId", "e1", "body"], doc);
  doc.getText().insert(0, "receipt");
  doc.destroy();
  await remover.edit((draft) => draft.remove(["byId", "e1"]));
  await remover.synced();
  let announced = [];
  remover.on("conflicts", (all) => (announced = all));
  clients[1].setOnline(true);
  await until(() => announced.length > 0);
  const [{ kind, record, values }] = announced;
  assert.deepEqual([kind, record, values[1].title], ["removed-element", "e1", "Taxi"]);
  assert.equal(readYDoc(values[1].body).getText().toString(), "receipt");
  assert.deepEqual(remover.value, { byId: {} });
});

test("large pastes that are deleted do not pile up", async () => {
  const [{ board, text }] = await start("pastes", 1);
  for (let round = 0; round < 8; round += 1) {
    text.insert(0, "x".repeat(100_000));
    text.delete(0, 100_000);
  }
  assert.ok(JSON.stringify(board.value).length < 300_000);
});

test("other values are reported and kept", async () => {
  const [{ board, text, errors }] = await start("invalid", 1);
  await board.edit((draft) => draft.set(["todo", 1, "body", "note"], "plain text"));
  for (let at = 0; at < 100; at += 1) text.insert(at, "x");
  assert.match(errors[0].message, /"note" is not a Yjs update/);
  assert.equal(bodyOf(board.value).note, "plain text");
  assert.throws(() => new DottedProvider(board, ["todo", 1, "id"], new Y.Doc()), /an object or nothing/);
  await board.edit((draft) => draft.push(["done"], {}));
  assert.throws(() => new DottedProvider(board, ["done", 0, "body"], new Y.Doc()), /record with an id/);
});

test("no update is lost through offline spells, concurrent folds, reloads, moves and a killed node", async () => {
  const all = await start("random", 3);
  const expected = new Set();
  let code = 0x4e00;
  const type = ({ text }) => {
    const at = random(text.length + 1);
    if (at < text.length && random(4) === 0) {
      expected.delete(text.toString()[at]);
      text.delete(at, 1);
    } else {
      expected.add(String.fromCharCode((code += 1)));
      text.insert(at, String.fromCharCode(code));
    }
  };
  for (let step = 0; step < 120; step += 1) {
    if (step === 70) process.kill(Number(/process_id:(\d+)/.exec(await command(0, "INFO", "server"))[1]), "SIGKILL");
    const who = random(all.length);
    const action = random(10);
    if (action < 2) all[who].client.setOnline(action === 0);
    // Moves by two devices would be a conflict of the app.
    if (action === 2) await move(all[0].board);
    if (action === 3) {
      await all[who].close();
      all[who] = await open("random", { storage: all[who].storage, online: random(2) === 0 });
    }
    for (let count = random(25); count > 0; count -= 1) type(all[who]);
    await setTimeout(random(20));
  }
  all.forEach(({ client }) => client.setOnline(true));
  await Promise.all(all.map(({ client }) => client.synced()));
  const stored = JSON.parse(await command(2, "JSON.GET", "random"));
  const text = textOf(stored);
  assert.deepEqual([...text].sort(), [...expected].sort());
  await until(() => all.every((device) => device.text.toString() === text && textOf(device.board.value) === text));
  assert.deepEqual([all.flatMap(({ board }) => board.allConflicts()), devices.flatMap(({ errors }) => errors)], [[], []]);
  assert.ok(bodyOf(stored).logs.every((log) => Object.keys(log).length < 150), "updates are folded");
});
