/** Keeps a `Y.Doc` and its [stored updates](./updates.ts) equal. */

import * as Y from "yjs";

import type { Change } from "../changes.js";
import type { Document } from "../document.js";
import type { Draft } from "../draft.js";
import type { Json } from "../engine.js";
import type { Place } from "../place.js";
import { compact, covers, decodeMember, membersOf, namesToFold, newName, toBase64 } from "./updates.js";

const RETRY_MS = 1_000;

export class Content {
  /** The valid members at the place. All are applied to the `Y.Doc`. */
  readonly #members = new Map<string, Uint8Array>();
  /** Updates that the `Y.Doc` has and the place lacks. Later ones build on them, so the next write includes them. */
  #missing: Uint8Array[] = [];
  /** Whether some of those were made here, and must be written as soon as possible. */
  #isWriteDue = false;
  #retry?: ReturnType<typeof setTimeout>;
  #stop?: () => void;

  constructor(
    private readonly document: Document,
    private readonly place: Place,
    private readonly doc: Y.Doc,
    private readonly origin: unknown,
    private readonly onError: (error: unknown) => void,
  ) {
    // What is typed in a record without an id could not be stored after a move.
    if (place.named.some((key) => typeof key === "number")) throw new TypeError("each element on the path of a Y.Doc must be a record with an id");
    const stored = new Map(membersOf(this.#get()));
    const earlier = Y.encodeStateAsUpdate(doc);
    this.#stop = document.on("change", (changes) => this.#follow(changes));
    doc.on("update", this.#onUpdate);
    this.#take(stored);
    if (!covers([...this.#members.values()], [earlier])) this.#onUpdate(earlier, undefined);
  }

  close(): void {
    this.#stop?.();
    this.#stop = undefined;
    this.doc.off("update", this.#onUpdate);
    this.#writeIfDue();
    if (this.#isWriteDue) this.onError(new Error("edits of a Y.Doc were not stored, because its record was removed before them"));
  }

  readonly #onUpdate = (update: Uint8Array, origin: unknown): void => {
    if (origin === this.origin) return;
    this.#missing.push(update);
    this.#isWriteDue = true;
    this.#writeIfDue();
  };

  /** Reads by ids, since another listener may have changed the indexes after an event. */
  #get(...name: string[]): Json | undefined {
    return this.place.path && this.document.get([...this.place.named, ...name]);
  }

  #follow(changes: Change[]): void {
    const names = new Set<string>();
    let mayHaveMoved = false;
    for (const change of changes) {
      const { path } = this.place;
      const isInside = path && change.path.length > path.length && path.every((key, at) => key === change.path[at]);
      if (isInside) names.add(String(change.path[path.length]));
      else if (change.kind !== "text" && this.place.follow(change)) mayHaveMoved = true;
    }
    try {
      if (mayHaveMoved) this.#reread();
      else this.#take(new Map([...names].map((name) => [name, this.#get(name)])));
      if (this.#retry === undefined) this.#writeIfDue();
    } catch (error) {
      this.onError(error);
    }
  }

  #reread(): void {
    this.place.find();
    const gone = [...this.#members.keys()].map((name): [string, unknown] => [name, undefined]);
    this.#take(new Map([...gone, ...membersOf(this.#get())]));
  }

  /** Takes in members that have changed. A removed one is `undefined`. */
  #take(changed: Map<string, unknown>): void {
    const added: Uint8Array[] = [];
    const removed: Uint8Array[] = [];
    for (const [name, value] of changed) {
      const known = this.#members.get(name);
      if (known && value === undefined) {
        this.#members.delete(name);
        removed.push(known);
      } else if (!known && value !== undefined) {
        added.push(...this.#add(name, value));
      }
    }
    // A fold replaces what it removes. Any other removal leaves the Y.Doc ahead, since Yjs cannot take an update back.
    if (removed.length > 0 && !covers(added, removed)) {
      this.#missing.push(...removed);
      // Members that were written concurrently have survived, and cannot be read without the others.
      this.#isWriteDue ||= this.#members.size > added.length;
    }
    if (added.length === 0) return;
    Y.transact(this.doc, () => added.forEach((update) => Y.applyUpdate(this.doc, update)), this.origin, false);
  }

  /** An invalid member is reported, and never folded or removed. */
  #add(name: string, value: unknown): Uint8Array[] {
    try {
      const update = decodeMember(name, value);
      this.#members.set(name, update);
      return [update];
    } catch (error) {
      this.onError(error);
      return [];
    }
  }

  #writeIfDue(): void {
    clearTimeout(this.#retry);
    this.#retry = undefined;
    if (!this.#isWriteDue || !this.place.path) return;
    const update = Y.mergeUpdates(this.#missing.splice(0));
    this.#isWriteDue = false;
    this.document
      .edit((draft) => this.#write(draft, update), { undo: false, origin: this.origin })
      .catch((error: unknown) => {
        this.#missing.push(update);
        this.#isWriteDue = true;
        const canRecover = this.#stop && !this.document.isClosed && this.document.status.state !== "deleted";
        if (canRecover) this.#retry ??= setTimeout(() => this.#writeIfDue(), RETRY_MS);
        this.onError(error);
      });
  }

  /** A fold removes only members that it holds, in the same edit. So concurrent folds may repeat an update, but lose none. */
  #write(draft: Draft, update: Uint8Array): void {
    const { named } = this.place;
    const folded = namesToFold(this.#members);
    const merged = Y.mergeUpdates([update, ...folded.map((name) => this.#members.get(name)!)]);
    const isWhole = folded.length > 0 && folded.length === this.#members.size;
    draft.set([...named, newName()], toBase64(isWhole ? compact(merged, this.doc) : merged));
    for (const name of folded) draft.remove([...named, name]);
  }
}
