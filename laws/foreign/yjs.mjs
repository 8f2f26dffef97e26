// Yjs under dotted-laws: node yjs.mjs map|array|text

import * as Y from "yjs";

import { serve } from "../adapters/laws.mjs";
import { span } from "./utf16.mjs";

const kind = process.argv[2];

class Replica {
  constructor(id) {
    this.doc = new Y.Doc();
    this.id = id + 1;
    this.doc.clientID = this.id;
    this.type = { map: () => this.doc.getMap(), array: () => this.doc.getArray(), text: () => this.doc.getText() }[kind]();
    this.history = new Y.UndoManager(this.type, { captureTimeout: 0 });
  }

  /** Returns the update that `change` makes. */
  updateOf(change) {
    let update = null;
    const keep = (bytes) => (update = bytes);
    this.doc.on("update", keep);
    change();
    this.doc.off("update", keep);
    return update;
  }

  edit({ set, insert, remove }) {
    return this.updateOf(() => {
      if (set) this.type.set(...set);
      else if (kind === "text" && insert) this.type.insert(span(this.type.toString(), insert[0])[0], insert[1]);
      else if (kind === "text") this.type.delete(...span(this.type.toString(), remove));
      else if (insert) this.type.insert(insert[0], [insert[1]]);
      else this.type.delete(remove, 1);
    });
  }

  read() {
    return kind === "text" ? [...this.type.toString()] : this.type.toJSON();
  }

  apply(update) {
    Y.applyUpdate(this.doc, update, "remote");
  }

  join_updates(first, second) {
    return Y.mergeUpdates([first, second]);
  }

  state() {
    return Y.encodeStateAsUpdate(this.doc);
  }

  merge(state) {
    this.apply(state);
  }

  save() {
    return this.state();
  }

  // Yjs must not meet its own id in an update that it loads.
  load(saved) {
    this.doc.clientID = 1000;
    this.apply(saved);
    this.doc.clientID = this.id;
  }

  undo() {
    return this.updateOf(() => this.history.undo());
  }
}

serve(Replica);
