// Automerge under dotted-laws: node automerge.mjs counter|map|conflicts|list|text [naive]

import * as A from "@automerge/automerge";

import { REJECTED, serve } from "../adapters/laws.mjs";
import { span } from "./utf16.mjs";

const [kind, isNaive] = process.argv.slice(2);
// All replicas start from one change that creates the containers.
const start = A.save(A.from({ counter: new A.Counter(), map: {}, list: [], text: "" }, { actor: "ff" }));

class Replica {
  constructor(id) {
    this.actor = `0${id}`;
    this.load(start);
  }

  edit({ add, set, insert, remove }) {
    // Automerge does not write the value that a key shows again.
    if (set && this.doc.map[set[0]] === set[1] && !isNaive) return REJECTED;
    const before = this.doc;
    this.doc = A.change(this.doc, { time: 0 }, (doc) => {
      if (add) doc.counter.increment(add);
      else if (set) doc.map[set[0]] = set[1];
      else if (kind === "text" && insert) A.splice(doc, ["text"], span(doc.text, insert[0])[0], 0, insert[1]);
      else if (kind === "text") A.splice(doc, ["text"], ...span(doc.text, remove));
      else if (insert) doc.list.splice(insert[0], 0, insert[1]);
      else if (kind === "list") doc.list.splice(remove, 1);
      else delete doc.map[remove];
    });
    return this.doc === before ? null : A.getLastLocalChange(this.doc);
  }

  read() {
    const { counter, map, list, text } = this.doc;
    if (kind !== "conflicts") return { counter: counter.value, map, list, text: [...text] }[kind];
    return Object.fromEntries(Object.keys(map).map((key) => [key, new Set(Object.values(A.getConflicts(map, key) ?? [map[key]]))]));
  }

  apply(change) {
    if (change) [this.doc] = A.applyChanges(this.doc, [change]);
  }

  state() {
    return A.save(this.doc);
  }

  merge(state) {
    this.doc = A.loadIncremental(this.doc, state);
  }

  save() {
    return this.state();
  }

  load(saved) {
    this.doc = A.load(saved, { actor: this.actor });
  }
}

serve(Replica);
