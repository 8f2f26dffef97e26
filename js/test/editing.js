// What an editor needs of the package, against the node at DOTTED_SYNC.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { Client, applyChanges, inMemory } from "dotted-client";

import { Binding } from "../dist/binding.js";
import { valueAt } from "../dist/changes.js";
import { difference, differences, differencesAround } from "../dist/differences.js";
import { applied, moved, transformed } from "../dist/splices.js";

const clients = [];
after(() => Promise.all(clients.map((client) => client.close())));

async function open(key, options = {}) {
  const client = await Client.open({ nodes: [process.env.DOTTED_SYNC], storage: inMemory(), ...options });
  clients.push(client);
  return [await client.document(`editing:${key}`), client];
}

async function until(holds) {
  for (let tries = 0; !holds(); tries += 1) {
    assert.ok(tries < 3000, String(holds));
    await setTimeout(10);
  }
}

/** Storage whose reads and writes first call a function, which may wait or fail. */
function guarded(guards) {
  const storage = inMemory();
  const guard = (log, name) => async (...given) => (await guards[name]?.(), log[name](...given));
  return { ...storage, open: (key) => storage.open(key).then((log) => ({ ...log, read: guard(log, "read"), write: guard(log, "write") })) };
}

function seeded(seed) {
  return (below) => (seed = (seed * 48_271) % 2_147_483_647) % below;
}

test("an edit applies and is announced before it is stored, and is uploaded only then", async () => {
  const guards = {};
  const [[ann], [bob]] = [await open("once", { storage: guarded(guards) }), await open("once")];
  await ann.edit((draft) => draft.setText([], "")).then(() => ann.synced());
  let release;
  const gate = new Promise((resolve) => (release = resolve));
  guards.write = () => gate;
  const origins = [];
  ann.on("change", (changes) => origins.push(changes[0].origin));
  const stored = [..."hi"].map((key, at) => ann.edit((draft) => draft.splice([], at, 0, key), { origin: at }));
  assert.deepEqual([ann.value, origins], ["hi", [0, 1]]);
  await bob.synced();
  assert.deepEqual([await Promise.race([stored[0], setTimeout(100, "waits")]), bob.value], ["waits", ""]);
  release();
  await Promise.all(stored);
  await until(() => bob.value === "hi");
});

for (const operation of ["read", "write"]) {
  test(`a failed ${operation} reverts and rejects every edit that is not stored`, async () => {
    const guards = {};
    const [[ann], [bob]] = [await open(operation, { storage: guarded(guards) }), await open(operation)];
    await ann.edit((draft) => draft.set([], [0])).then(() => ann.synced());
    await setTimeout(0);
    assert.deepEqual(ann.snapshot, [0]);
    const [edits, states] = [[], []];
    ann.on("status", (status) => states.push(status.problem));
    const push = (value) => edits.push(assert.rejects(ann.edit((draft) => draft.push([], value)), /disk/));
    guards[operation] = () => ((guards[operation] = undefined), push(2), Promise.reject(new Error("the disk fails")));
    push(1);
    await edits[0].then(() => edits[1]);
    await ann.edit((draft) => draft.push([], 3));
    await until(() => bob.value?.length > 1);
    assert.deepEqual([ann.snapshot, bob.value, states.includes("storage")], [[0, 3], [0, 3], true]);
  });
}

test("an edit waits behind a reset and behind initial values", async () => {
  const [document] = await open("order", { online: false });
  await Promise.all([document.initialize([1]), document.edit((draft) => draft.push([], 2))]);
  assert.deepEqual(document.value, [1, 2]);
  await Promise.all([document.reset(), document.edit((draft) => draft.push([], 3))]);
  assert.deepEqual(document.value, [3]);
});

test("initial values do not hold back the edits of a document that has contents", async () => {
  const [document, client] = await open("initial");
  await document.edit((draft) => draft.setText([], "a")).then(() => document.synced());
  const again = [document.initialize("b"), client.document(document.key, { initial: "b" })];
  void document.edit((draft) => draft.splice([], 1, 0, "!"));
  assert.deepEqual([document.value, document.status.state, document.unsent], ["a!", "syncing", 1]);
  await Promise.all(again);
});

test("an edit with an index is refused while edits that were not stored still show", async () => {
  const guards = {};
  const [document] = await open("reverted", { storage: guarded(guards), online: false });
  await document.edit((draft) => draft.setText(["t"], "keep"));
  let late;
  guards.write = () => {
    guards.write = undefined;
    guards.read = () => {
      guards.read = undefined;
      const edits = [(draft) => draft.splice(["t"], 0, 2, ""), (draft) => draft.set(["n"], 1)];
      late = Promise.allSettled(edits.map((edit) => document.edit(edit)));
    };
    throw new Error("the disk fails");
  };
  await assert.rejects(document.edit((draft) => draft.splice(["t"], 0, 0, "XX")), /disk/);
  assert.deepEqual([(await late).map((it) => it.status), document.value], [["rejected", "fulfilled"], { t: "keep", n: 1 }]);
});

test("an edit that is begun within another follows it", async () => {
  const [document] = await open("nested", { online: false });
  let inner;
  await document.edit((draft) => ((inner = document.edit((draft) => draft.push([], 2))), draft.push([], 1)));
  await inner;
  assert.deepEqual(document.value, [1, 2]);
});

test("views that follow only events equal their documents, also when listeners edit", async () => {
  const random = seeded(7);
  const pick = (all) => all[random(all.length)];
  const edit = (document) => (draft) => {
    const path = [pick(["x", "y", "__proto__"])];
    const value = document.get(path);
    if (Array.isArray(value) && value.length > 0 && random(8) > 0) {
      const [one, other] = [random(value.length), random(value.length)];
      const steps = [["insert", path, one, { n: other }], ["push", path, 1], ["move", path, one, other], ["remove", [...path, one]], ["set", [...path, one], [other]]];
      const [name, ...given] = pick(steps);
      draft[name](...given);
    } else if (typeof value === "string" && random(8) > 0) {
      const characters = [...value];
      const at = random(characters.length + 1);
      draft.splice(path, characters.slice(0, at).join("").length, random(3) ? 0 : (characters[at]?.length ?? 0), pick(["a", "\ufeff", "🦀", '"\\']));
    } else pick([() => draft.setText(path, "é"), () => draft.set(path, [1, 2]), () => draft.set(path, { a: null }), () => draft.remove(path)])();
  };
  const devices = [await open("views"), await open("views"), await open("views")];
  const views = devices.map(([document], at) => {
    document.on("change", () => random(10) === 0 && void document.edit(edit(document)));
    document.on("change", (changes) => (views[at] = applyChanges(views[at], changes)));
    return document.snapshot;
  });
  for (let step = 0; step < 1_500; step += 1) {
    const [document, client] = pick(devices);
    const action = random(40);
    if (action === 0) client.setOnline(random(3) > 0);
    else if (action < 8) await setTimeout(2);
    else if (action < 12) void document[pick(["undo", "redo"])]();
    else void document.edit(edit(document), { group: pick(["a", "b"]) });
    devices.forEach(([document], at) => assert.deepEqual([views[at], document.snapshot], [document.value, document.value]));
  }
  devices.forEach(([, client]) => client.setOnline(true));
  await until(() => new Set(devices.map(([document]) => JSON.stringify(document.value))).size === 1);
});

test("a snapshot keeps the parts that have not changed", async () => {
  const [document] = await open("snapshot", { online: false });
  await document.edit((draft) => draft.set([], { a: [{}], b: [{}] }));
  const before = document.snapshot;
  await document.edit((draft) => draft.set(["a", 0, "n"], 1));
  assert.deepEqual([before, document.snapshot.b === before.b], [{ a: [{}], b: [{}] }, true]);
});

test("a group is undone together, and a cursor keeps its place on another device", async () => {
  const [[ann], [bob]] = [await open("cursors"), await open("cursors")];
  await ann.edit((draft) => draft.setText(["t"], "🦀 walks"));
  const cursor = ann.cursor(["t"], 3);
  assert.deepEqual([ann.cursor(["t"], 1), ann.cursor(["t"], 9), ann.cursor(["none"], 0)], [undefined, undefined, undefined]);
  assert.throws(() => ann.indexOf(["t"], "?"), /not a cursor/);
  for (const at of [7, 6, 5, 4, 3, 2]) void ann.edit((draft) => draft.splice(["t"], at, 1, ""), { group: "delete" });
  await until(() => bob.get(["t"]) === "🦀");
  await bob.edit((draft) => draft.splice(["t"], 0, 0, "a "));
  assert.ok(await ann.undo());
  await until(() => bob.get(["t"]) === "a 🦀 walks");
  assert.equal(bob.indexOf(["t"], cursor), 5);
});

test("a document closes when its last user releases it, unless the app has opened it", async () => {
  const [own, client] = await open("own", { online: false });
  const [first, second, third] = ["shared", "shared", own.key].map((key) => client.acquire(key));
  const shared = await first.document;
  [first, first, third].forEach((user) => user.release());
  await setTimeout(5);
  assert.deepEqual([shared.isClosed, own.isClosed], [false, false]);
  second.release();
  await until(() => shared.isClosed);
});

test("the difference of two texts ends at the caret and splits no character", () => {
  assert.deepEqual(difference("aa", "aaa", 2), { index: 1, removed: 0, inserted: "a" });
  assert.deepEqual(difference("aaa", "aa", 1), { index: 1, removed: 1, inserted: "" });
  assert.deepEqual(difference("😀", "😁"), { index: 0, removed: 2, inserted: "😁" });
  assert.deepEqual(difference("\u{1f600}", "\u{1fa00}"), { index: 0, removed: 2, inserted: "\u{1fa00}" });
});

test("concurrent splices give one text in either order, with all that was inserted", () => {
  const random = seeded(1);
  for (let run = 0; run < 5_000; run += 1) {
    const base = "abcdef".slice(random(6));
    const [ours, theirs] = ["XYZ", "123"].map((letters) => {
      let text = base;
      return [...letters.slice(random(3))].map((letter) => {
        const index = random(text.length + 1);
        const splice = { index, removed: random(text.length - index + 1), inserted: letter.repeat(random(3)) };
        text = applied(text, splice);
        return splice;
      });
    });
    const [oursLater, theirsLater] = transformed(ours, theirs);
    const merged = [...ours, ...theirsLater].reduce(applied, base);
    assert.equal([...theirs, ...oursLater].reduce(applied, base), merged);
    assert.equal(merged.replace(/[^XYZ]/g, ""), ours.reduce(applied, base).replace(/[^XYZ]/g, ""));
    assert.equal(merged.replace(/\D/g, ""), theirs.reduce(applied, base).replace(/\D/g, ""));
  }
});

/** An editor without a page, whose user types at one caret. */
function bound(document, caret, path = [], options = {}) {
  const editor = { shown: document.get(path), errors: [], text: () => editor.shown, selection: () => ({ anchor: caret, head: caret }), showCarets() {} };
  editor.splice = (splice) => {
    editor.shown = applied(editor.shown, splice);
    caret = moved(caret, splice);
  };
  const binding = new Binding(document, path, editor, { ...options, onError: (error) => editor.errors.push(error.message) });
  editor.undo = () => binding.revert("undo");
  editor.type = (inserted, index = caret, removed = 0) => {
    const splice = { index, removed, inserted };
    editor.splice(splice);
    caret = index + inserted.length;
    binding.edit([splice]);
  };
  return editor;
}

test("keystrokes keep their places while their edits wait for the storage, and others type on both sides", async () => {
  const [random, guards] = [seeded(7), {}];
  const documents = [(await open("waiting", { storage: guarded(guards) }))[0], (await open("waiting"))[0], (await open("waiting"))[0]];
  await documents[0].edit((draft) => draft.setText([], "[][][]"));
  await until(() => documents.every((document) => document.value === "[][][]"));
  guards.write = () => setTimeout(random(5));
  const editors = documents.map((document, user) => bound(document, [3, 1, 5][user]));
  const typed = "abcdefghij".repeat(20);
  for (const key of typed) {
    // Like a migration, this holds back the later edits until its turn.
    if (random(10) === 0) void documents[0].dismissRejected("none");
    editors.forEach((editor) => editor.type(key));
    await setTimeout(random(2));
  }
  await Promise.all(documents.map((document) => document.synced()));
  await until(() => documents.every((document) => document.value === documents[0].value));
  const expected = `[${typed}]`.repeat(3);
  assert.deepEqual([documents[0].value, ...editors.map((editor) => editor.shown)], Array(4).fill(expected));
});

test("an undo that waits between keystrokes takes back only the earlier one", async () => {
  const [document] = await open("undo-waits", { online: false });
  await document.edit((draft) => draft.setText([], ""), { undo: false });
  const editor = bound(document, 0);
  void document.dismissRejected("none");
  editor.type("a");
  editor.undo();
  editor.type("b");
  await until(() => document.saved !== "saving");
  assert.deepEqual([document.value, editor.shown], ["b", "b"]);
});

test("a keystroke that waits goes to its record after the editor has lost the focus", async () => {
  const [document] = await open("blurred", { online: false });
  await document.edit((draft) => (draft.set([], [{ id: 1 }]), draft.setText([0, "notes"], "one")));
  let hasFocus = true;
  const editor = bound(document, 3, [0, "notes"], { isLiteral: () => !hasFocus });
  await document.edit((draft) => (draft.insert([], 0, { id: 2 }), draft.setText([0, "notes"], "two")));
  void document.dismissRejected("none");
  editor.type("!");
  hasFocus = false;
  await until(() => document.saved !== "saving");
  assert.deepEqual([document.value.map(({ notes }) => notes), editor.shown], [["two", "one!"], "two"]);
});

/** Types while a document loads again, because the write of an edit has failed that makes `failed` of `stored`. Returns the text. */
async function typeDuringReload(stored, failed, type) {
  const guards = {};
  const [document] = await open("loading", { storage: guarded(guards), online: false });
  await document.edit((draft) => draft.setText([], stored));
  const editor = bound(document, 0);
  guards.write = () => {
    guards.write = undefined;
    guards.read = () => {
      guards.read = undefined;
      type(editor);
    };
    throw new Error("the disk fails");
  };
  await assert.rejects(document.edit((draft) => draft.splice([], 0, stored.length, failed)), /disk/);
  await until(() => document.saved === "device");
  assert.deepEqual([editor.shown, editor.errors], [document.value, []]);
  return document.value;
}

test("keystrokes keep their places while the document loads again, with changes on both sides", async () => {
  const inRepetition = await typeDuringReload("Mon: call Bob, Tue: call Bob, End", "Sun: call Bob, Tue: call Bob, Fin", (editor) => editor.type("X", 24));
  assert.equal(inRepetition, "Mon: call Bob, Tue: callX Bob, End");
  const inSeveralPlaces = await typeDuringReload("one two three four", "ONE two THREE four", (editor) => {
    editor.type("!", 18);
    editor.type("", 5, 1);
    editor.type("X");
  });
  assert.equal(inSeveralPlaces, "one tXo three four!");
});

test("the differences of two texts keep the place of each word that both have", async () => {
  await open("differences", { online: false });
  const random = seeded(3);
  const filler = (letters) => Array.from({ length: random(4) }, () => letters[random(letters.length)]).join("");
  for (let run = 0; run < 1_000; run += 1) {
    const kept = Array.from({ length: random(6) }, (_, at) => `<${"kept".repeat(at + 1)}>`);
    const [before, after] = [["a", "😀", "語", "\n"], ["b", "😁", "言", " "]].map((letters) => ["", ...kept].map((it) => it + filler(letters)).join(""));
    const all = differences(before, after);
    assert.equal(all.reduce(applied, before), after);
    assert.ok(all.every(({ inserted }) => inserted.isWellFormed()));
    for (const word of kept) {
      const caret = before.indexOf(word) + 2;
      const around = differencesAround(before, after, caret);
      assert.equal(around.reduce(applied, before), after);
      assert.deepEqual([all.reduce(moved, caret), around.reduce(moved, caret)], Array(2).fill(after.indexOf(word) + 2), `${before} ${after}`);
    }
  }
});

test("edits that wait share one write, in their order, and one that throws fails alone", async () => {
  const guards = {};
  const [document] = await open("backlog", { storage: guarded(guards), online: false });
  await document.edit((draft) => draft.set([], []));
  const append = (value) => document.edit((draft) => draft.insert([], document.value.length, value));
  const stop = document.on("change", () => (stop(), append("listener")));
  let writes = 0;
  guards.write = () => void (writes += 1);
  void document.dismissRejected("none");
  const results = await Promise.allSettled([append(1), document.edit(() => assert.fail("bad edit")), append(2), append(3)]);
  assert.deepEqual(results.map(({ reason }) => reason?.message), [undefined, "bad edit", undefined, undefined]);
  assert.deepEqual([document.value, writes], [[1, 2, 3, "listener"], 1]);
});

test("a card moves to another column by its id, and keeps what is typed in it meanwhile", async () => {
  const [[ann], [bob, client]] = [await open("board"), await open("board")];
  await ann.edit((draft) => (draft.set([], { todo: [{ id: 1 }, { id: 2 }], done: [] }), draft.setText(["todo", { id: 2 }, "notes"], "call")));
  await until(() => bob.get(["todo", { id: 2 }, "notes"]) === "call");
  client.setOnline(false);
  await bob.edit((draft) => draft.splice(["todo", { id: 2 }, "notes"], 4, 0, " the bank"));
  await ann.edit((draft) => (draft.moveTo(["todo", { id: 2 }], ["done", 0]), draft.splice(["done", 0, "notes"], 0, 0, "Do ")));
  const snapshot = (client.setOnline(true), bob.snapshot);
  await until(() => [ann, bob].every((it) => it.get(["done", 0, "notes"]) === "Do call the bank"));
  assert.deepEqual([bob.snapshot, bob.allConflicts(), snapshot.done], [ann.value, [], []]);
  await assert.rejects(ann.edit((draft) => draft.set(["todo", { id: 9 }, "n"], 1)), /no record with the id 9/);
  await assert.rejects(ann.edit((draft) => draft.moveTo(["done"], ["done", 0, "inner"])), /into itself/);
  await assert.rejects(ann.edit((draft) => draft.moveTo(["todo", 0], ["done", 0, "notes", 0])), /expected array/);
  await assert.rejects(ann.edit((draft) => draft.moveTo(["todo", 0], ["done", 0, "id", "x", "y"])), /expected object/);
  assert.equal(valueAt(ann.snapshot, ["done", { id: 2 }, "notes"]), "Do call the bank");
});

test("an edit of a removed element is a conflict, which a device restores or dismisses", async () => {
  for (const restores of [true, false]) {
    const [[ann], [bob, client]] = [await open(`removed ${restores}`), await open(`removed ${restores}`)];
    await ann.edit((draft) => draft.set([], { invoices: [{ number: "A", paid: false }] }));
    await until(() => bob.get(["invoices", 0]));
    client.setOnline(false);
    await bob.edit((draft) => draft.set(["invoices", 0, "paid"], true));
    await ann.edit((draft) => draft.remove(["invoices", 0])).then(() => ann.synced());
    let changes = 0;
    ann.on("change", () => (changes += 1));
    client.setOnline(true);
    await until(() => ann.allConflicts()[0]?.values[1].number);
    const [{ id, ...conflict }, paid] = [ann.allConflicts()[0], { number: "A", paid: true }];
    assert.deepEqual([conflict, changes > 0], [{ kind: "removed-element", path: ["invoices"], values: [null, paid] }, true]);
    assert.deepEqual([ann.conflicts(), ann.siblings(["invoices"])], [[["invoices"]], [[], [paid]]]);
    assert.deepEqual([await (restores ? ann.restore(id) : ann.dismiss(id)), await ann.dismiss(id)], [true, false]);
    await until(() => bob.conflicts().length === 0);
    assert.deepEqual(bob.value, { invoices: restores ? [paid] : [] });
  }
});

test("defaults are no edit, and those of a later version show in a document that has contents", async () => {
  const storage = inMemory();
  const [first, client] = await open("defaults", { storage });
  await first.initialize({ title: "Untitled", hint: "drag" }).then(() => first.synced());
  assert.deepEqual([first.value, first.unsent], [{ title: "Untitled", hint: "drag" }, 0]);
  await first.edit((draft) => draft.remove(["hint"])).then(() => client.close());
  const [later] = await open("defaults", { storage, online: false });
  assert.equal(await later.initialize({ title: "Board", hint: "drop", theme: "dark" }), false);
  assert.deepEqual(later.value, { title: "Untitled", theme: "dark" });
});

test("a migration that two devices run offline has one effect", async () => {
  const [[ann, hers], [bob, his]] = [await open("migrate"), await open("migrate")];
  await ann.edit((draft) => draft.set([], { tag: "red", euros: 7 }));
  await until(() => bob.get(["tag"]));
  const upgrade = (draft, old) => {
    draft.set(["tags"], [old.tag]);
    draft.setText(["title"], old.tag);
    draft.add(["cents"], 100 * old.euros);
    draft.remove(["euros"]);
  };
  [hers, his].forEach((client) => client.setOnline(false));
  assert.deepEqual([await ann.migrate("v2", upgrade), await bob.migrate("v2", upgrade), await bob.migrate("v2", upgrade)], [true, true, false]);
  await ann.edit((draft) => draft.add(["cents"], 1));
  await bob.edit((draft) => draft.push(["tags"], "blue"));
  [hers, his].forEach((client) => client.setOnline(true));
  await until(() => bob.get(["cents"]) > 700 && ann.get(["tags"]).length > 1);
  const expected = { tag: "red", tags: ["red", "blue"], title: "red", cents: 701 };
  assert.deepEqual([ann.value, bob.value, ann.allConflicts()], [expected, expected, []]);
});

for (const rerun of [false, true]) {
  test(`a migration on a stale copy runs again only on request (rerun: ${rerun})`, async () => {
    const [[ann, hers], [bob]] = [await open(`stale-${rerun}`), await open(`stale-${rerun}`)];
    await bob.edit((draft) => draft.set([], { title: "draft", euros: 7 }));
    await until(() => ann.get(["title"]));
    hers.setOnline(false);
    await bob.edit((draft) => draft.set(["title"], "final"));
    await bob.synced();
    await bob.close();
    const upgrade = (draft, old) => {
      draft.set(["name"], old.title);
      draft.set(["cents"], 100 * ann.get(["euros"]));
      draft.remove(["title"]);
      draft.remove(["euros"]);
    };
    await ann.migrate("v2", upgrade, { rerun });
    hers.setOnline(true);
    if (!rerun) {
      await until(() => ann.unmigrated("v2").length > 0);
      assert.equal(await ann.migrate("v2", upgrade), false);
      await ann.migrate("v2", upgrade, { rerun: true });
    }
    await until(() => ann.get(["name"]) === "final");
    assert.deepEqual([ann.value, ann.allConflicts(), ann.unmigrated("v2")], [{ name: "final", cents: 700 }, [], []]);
  });
}

test("the siblings of an ignored member are not listed", async () => {
  const [[ann, hers], [bob]] = [await open("ignored"), await open("ignored")];
  await bob.edit((draft) => draft.set([], { title: "a", updatedAt: 0 }));
  await until(() => ann.get(["title"]));
  hers.setOnline(false);
  await ann.edit((draft) => draft.set([], { title: "b", updatedAt: 1 }));
  await bob.edit((draft) => draft.set([], { title: "c", updatedAt: 2 }));
  hers.setOnline(true);
  await until(() => ann.allConflicts().length === 2);
  assert.deepEqual(ann.allConflicts({ ignore: ["updatedAt"] }).map((it) => it.path), [["title"]]);
  for (const ignore of ["updatedAt", [1]]) assert.throws(() => ann.allConflicts({ ignore }), /must be an array of names/);
});

test("a pause or closing replaces a long log with a snapshot", async () => {
  for (const end of [(client) => client.close(), () => setTimeout(1_500)]) {
    const storage = inMemory();
    const [document, client] = await open("checkpoint", { storage, online: false });
    const storedBytes = async () => (await (await storage.open(document.key)).read(true)).bytes.length;
    for (let n = 0; n < 300; n += 1) await document.edit((draft) => draft.set(["n"], n));
    const long = await storedBytes();
    await end(client);
    assert.ok((await storedBytes()) < long / 2, `${await storedBytes()} of ${long} bytes`);
    await client.close();
    assert.deepEqual((await open("checkpoint", { storage, online: false }))[0].value, { n: 299 });
  }
});
