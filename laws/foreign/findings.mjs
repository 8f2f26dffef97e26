// Each finding in FINDINGS.md about a JavaScript library, without the harness: node findings.mjs

import assert from "node:assert/strict";

import * as A from "@automerge/automerge";
import { LoroDoc, UndoManager } from "loro-crdt";
import * as Y from "yjs";

// Yjs: removing a key also hides a write that the remover never saw.
{
  const [a, b] = [1, 2].map((clientID) => Object.assign(new Y.Doc(), { clientID }));
  a.getMap().set("x", "kept?");
  b.getMap().set("x", "brief");
  b.getMap().delete("x");
  Y.applyUpdate(a, Y.encodeStateAsUpdate(b));
  assert.deepEqual(a.getMap().toJSON(), {});
}

// Automerge: runs that are typed backwards interleave.
{
  const start = A.from({ text: "" });
  const type = (actor, letters) => [...letters].reduce((doc, it) => A.change(doc, (d) => A.splice(d, ["text"], 0, 0, it)), A.clone(start, { actor }));
  assert.equal(A.merge(type("02", "cba"), type("01", "321")).text, "a1b2c3");
}

// Loro: an undo manager that is older than an import of the peer's own edits undoes those too.
{
  const [before, after] = [new LoroDoc(), new LoroDoc()];
  [before, after].forEach((doc) => doc.setPeerId(1));
  before.getText("t").insert(0, "saved");
  const history = new UndoManager(after, { mergeInterval: 0 });
  after.import(before.export({ mode: "snapshot" }));
  after.getText("t").insert(5, "!");
  after.commit();
  history.undo();
  assert.equal(after.getText("t").toString(), "");
}

// Automerge: writing the value that a key has does not win over a concurrent removal.
{
  const start = A.change(A.init(), (doc) => (doc.x = 0));
  const removed = A.change(A.clone(start), (doc) => delete doc.x);
  const write = (value) => A.merge(A.change(A.clone(start), (doc) => (doc.x = value)), removed).x;
  assert.deepEqual([write(1), write(0)], [1, undefined]);
}

// Loro: a snapshot lacks an update that came before its predecessor.
{
  const [a, b] = [new LoroDoc(), new LoroDoc()];
  const [first, second] = ["1", "2"].map((letter) => {
    const from = a.oplogVersion();
    a.getText("t").push(letter);
    return a.export({ mode: "update", from });
  });
  assert.ok(b.import(second).pending);
  const restarted = LoroDoc.fromSnapshot(b.export({ mode: "snapshot" }));
  [b, restarted].forEach((doc) => doc.import(first));
  assert.deepEqual([b, restarted].map((doc) => doc.getText("t").toString()), ["12", "1"]);
}
