// Loro under dotted-laws: node loro.mjs Counter|Map|List|MovableList|Text [naive]

import { LoroDoc, UndoManager } from "loro-crdt";

import { REJECTED, serve } from "../adapters/laws.mjs";
import { span } from "./utf16.mjs";

const [kind, isNaive] = process.argv.slice(2);

class Replica {
  constructor(id) {
    this.doc = new LoroDoc();
    this.doc.setPeerId(id + 1);
    this.type = this.doc[`get${kind}`]("root");
    this.pending = [];
    this.load([]);
  }

  /** Returns the update that `change` makes. */
  updateOf(change) {
    const from = this.doc.oplogVersion();
    change();
    this.doc.commit();
    return this.doc.oplogVersion().compare(from) === 0 ? null : this.doc.export({ mode: "update", from });
  }

  edit({ add, set, insert, remove }) {
    return this.updateOf(() => {
      if (add) this.type.increment(add);
      else if (set) this.type.set(...set);
      else if (kind === "Text" && insert) this.type.insert(span(this.type.toString(), insert[0])[0], insert[1]);
      else if (kind === "Text") this.type.delete(...span(this.type.toString(), remove));
      else if (insert) this.type.insert(...insert);
      else this.type.delete(remove, 1);
    }) ?? REJECTED;
  }

  read() {
    return kind === "Counter" ? this.type.value : kind === "Text" ? [...this.type.toString()] : this.type.toJSON();
  }

  apply(update) {
    if (this.doc.import(update).pending && !isNaive) this.pending.push(update);
  }

  state() {
    return this.doc.export({ mode: "snapshot" });
  }

  merge(state) {
    this.apply(state);
  }

  // A snapshot lacks the updates that wait for others.
  save() {
    return [this.state(), ...this.pending];
  }

  // An undo manager that exists during the load would undo the loaded edits too.
  load(saved) {
    this.history?.free();
    saved.forEach((update) => this.apply(update));
    this.history = new UndoManager(this.doc, { mergeInterval: 0 });
  }

  undo() {
    return this.updateOf(() => this.history.undo());
  }
}

serve(Replica);
