/** Keeps a `Y.Doc` and its [stored updates](./updates.ts) equal. */

import * as Y from "yjs";

import type { Change } from "../changes.js";
import type { Document } from "../document.js";
import type { Draft } from "../draft.js";
import type { Json } from "../engine.js";
import type { AnyPath } from "../paths.js";
import type { Place } from "../place.js";
import { type Member, type Stored, compact, covers, decodeMember, deletedBytesOf, holdsDeleted, isWasteful, namesToFold, newName, parse, toBase64 } from "./updates.js";

const RETRY_MS = 1_000;
/** Deleted contents leave a log only if all of it is written again. Up to this size, that is part of any deletion but a keystroke's. */
const SMALL_LOG_BYTES = 16 * 1024;
/** Otherwise it follows a second after a deletion, or so much later that it uploads no more than this many bytes in a millisecond. */
const ERASE_MS = 1_000;
const ERASE_BYTES_PER_MS = 10;

export class Content {
  #log: Stored["log"];
  /** The valid members of that log. All are applied to the `Y.Doc`. */
  readonly #members = new Map<string, Uint8Array>();
  /** The names of the members outside it that have been applied. */
  #otherNames = new Set<string>();
  /** The valid ones among them that are in other logs, with the ids of those. The next write moves them to this log. */
  readonly #strays = new Map<string, string>();
  /** The estimated size of what has been deleted here since the whole log was last written. */
  #deletedBytes = 0;
  /** Updates that the `Y.Doc` has and the log lacks. Later ones build on them, so the next write includes them. */
  #missing: Uint8Array[] = [];
  /** Whether some of those were made here, and must be written as soon as possible. */
  #isWriteDue = false;
  #retry?: ReturnType<typeof setTimeout>;
  /** Whether this editor has deleted anything. A reader must not write the log again. */
  #hasDeleted = false;
  #erasure?: ReturnType<typeof setTimeout>;
  #isRefused = false;
  #stop?: () => void;

  constructor(
    private readonly document: Document,
    private readonly place: Place,
    private readonly doc: Y.Doc,
    private readonly origin: unknown,
    private readonly onError: (error: unknown) => void,
    private readonly onRefused: () => void,
  ) {
    // What is typed in a record without an id could not be stored after a move.
    if (place.named.some((key) => typeof key === "number")) throw new TypeError("each element on the path of a Y.Doc must be a record with an id");
    const stored = parse(this.#get([]));
    const earlier = Y.encodeStateAsUpdate(doc);
    const stops = [document.on("change", (changes) => this.#follow(changes)), document.on("status", () => this.#shrinkIfTooLarge())];
    this.#stop = () => stops.forEach((stop) => stop());
    doc.on("afterTransaction", this.#countDeleted);
    doc.on("update", this.#onUpdate);
    this.#takeAll(stored);
    if (!covers([...this.#members.values()], [earlier])) this.#onUpdate(earlier, undefined);
    this.#shrinkIfTooLarge();
  }

  close(): void {
    this.#stop?.();
    this.#stop = undefined;
    this.doc.off("update", this.#onUpdate);
    this.doc.off("afterTransaction", this.#countDeleted);
    if (this.#erasure !== undefined) this.#erase();
    this.#writeIfDue();
    if (this.#isWriteDue && !this.#isRefused) this.onError(new Error("edits of a Y.Doc were not stored, because its record was removed before them"));
  }

  readonly #onUpdate = (update: Uint8Array, origin: unknown): void => {
    if (origin === this.origin) return;
    this.#missing.push(update);
    this.#isWriteDue = true;
    this.#writeIfDue();
  };

  readonly #countDeleted = (transaction: Y.Transaction): void => {
    const bytes = transaction.origin === this.origin ? 0 : deletedBytesOf(transaction);
    if (bytes === 0) return;
    this.#deletedBytes += bytes > 1 && this.doc.gc && this.#logBytes() <= SMALL_LOG_BYTES ? Infinity : bytes;
    this.#hasDeleted = true;
    this.#eraseSoon();
  };

  #logBytes(): number {
    return [...this.#members.values()].reduce((sum, update) => sum + update.length, 0);
  }

  #eraseSoon(): void {
    if (this.#hasDeleted && this.#stop) this.#erasure ??= setTimeout(() => this.#erase(), Math.max(ERASE_MS, this.#logBytes() / ERASE_BYTES_PER_MS));
  }

  /** Writes the log again if it holds deleted contents, which every later reader would get. */
  #erase(): void {
    clearTimeout(this.#erasure);
    this.#erasure = undefined;
    const updates = [...this.#members.values()];
    const canWrite = !this.document.isClosed && this.document.status.state !== "deleted" && this.place.path;
    // A Y.Doc may be told to keep deleted contents.
    if (!canWrite || !holdsDeleted(updates) || holdsDeleted([compact(Y.mergeUpdates(updates), this.doc)])) return;
    this.#deletedBytes = Infinity;
    this.#isWriteDue = true;
    this.#writeIfDue();
  }

  /** The log may hold much that was deleted in an earlier run. */
  #shrinkIfTooLarge(): void {
    const { status } = this.document;
    if (status.state !== "failed" || status.problem !== "too-large" || this.#members.size === 0) return;
    const whole = Y.mergeUpdates([...this.#members.values()]);
    const deletedBytes = whole.length - compact(whole, this.doc).length;
    if (!isWasteful(new Map(), deletedBytes)) return;
    this.#deletedBytes = Infinity;
    this.#isWriteDue = true;
    this.#writeIfDue();
  }

  /** Reads by ids, since another listener may have changed the indexes after an event. */
  #get(inner: AnyPath): Json | undefined {
    return this.place.path && this.document.get([...this.place.named, ...inner]);
  }

  #follow(changes: Change[]): void {
    const log = this.#log;
    const names = new Set<string>();
    let mustReread = false;
    for (const change of changes) {
      const { path } = this.place;
      if (path && change.path.length > path.length && path.every((key, at) => key === change.path[at])) {
        const [member, index, name] = change.path.slice(path.length);
        if (member === "logs" && index === log?.index && typeof name === "string" && name !== "id") names.add(name);
        else mustReread = true;
      } else if (change.kind !== "text" && this.place.follow(change)) {
        mustReread = true;
      }
    }
    try {
      if (mustReread) {
        this.place.find();
        this.#takeAll(parse(this.#get([])));
      } else if (log) {
        this.#take(new Map([...names].map((name) => [name, this.#get(["logs", { id: log.id }, name])])));
      }
      if (this.#retry === undefined) this.#writeIfDue();
    } catch (error) {
      this.onError(error);
    }
  }

  #takeAll({ log, members, others, logIds }: Stored): void {
    this.#log = log;
    const gone = [...this.#members.keys()].map((name): Member => [name, undefined]);
    this.#take(new Map([...gone, ...members]));

    const updates: Uint8Array[] = [];
    for (const [name, value] of others.filter(([name]) => !this.#otherNames.has(name))) {
      const update = this.#decode(name, value);
      if (update) updates.push(update);
      if (update && logIds.has(name)) this.#strays.set(name, logIds.get(name)!);
    }
    this.#otherNames = new Set(others.map(([name]) => name));
    for (const name of this.#strays.keys()) if (!logIds.has(name)) this.#strays.delete(name);
    if (updates.length > 0 && !covers([...this.#members.values()], updates)) this.#missing.push(...updates);
    this.#apply(updates);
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
        const update = this.#decode(name, value);
        if (!update) continue;
        this.#members.set(name, update);
        added.push(update);
      }
    }
    // A fold replaces what it removes. Any other removal leaves the Y.Doc ahead, since Yjs cannot take an update back.
    if (removed.length > 0 && !covers(added, removed)) {
      if (this.document.hasNewRejection) {
        this.#isRefused = true;
        return this.onRefused();
      }
      this.#missing.push(...removed);
      // Members that were written concurrently have survived, and cannot be read without the others.
      this.#isWriteDue ||= this.#members.size > added.length;
    }
    this.#apply(added);
    // A concurrent fold may have kept what was deleted here.
    if (added.length > 0 && removed.length > 0) this.#eraseSoon();
  }

  #apply(updates: Uint8Array[]): void {
    if (updates.length === 0) return;
    Y.transact(this.doc, () => updates.forEach((update) => Y.applyUpdate(this.doc, update)), this.origin, false);
  }

  /** An invalid member is reported, and never folded or removed. */
  #decode(name: string, value: unknown): Uint8Array | undefined {
    try {
      return decodeMember(name, value);
    } catch (error) {
      this.onError(error);
      return undefined;
    }
  }

  #writeIfDue(): void {
    clearTimeout(this.#retry);
    this.#retry = undefined;
    if (!this.#isWriteDue || !this.place.path || this.#isRefused) return;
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
    const logs = [...this.place.named, "logs"];
    if (!this.#log) return draft.push(logs, { id: newName(), [newName()]: toBase64(update) });
    const log = [...logs, { id: this.#log.id }];
    const folded = isWasteful(this.#members, this.#deletedBytes) ? [...this.#members.keys()] : namesToFold(this.#members);
    const merged = Y.mergeUpdates([update, ...folded.map((name) => this.#members.get(name)!)]);
    const isWhole = folded.length > 0 && folded.length === this.#members.size;
    draft.set([...log, newName()], toBase64(isWhole ? compact(merged, this.doc) : merged));
    for (const name of folded) draft.remove([...log, name]);
    if (isWhole) this.#deletedBytes = 0;
    // Those logs stay, because a device that is offline may still write to one.
    for (const [name, id] of this.#strays) draft.remove([...logs, { id }, name]);
  }
}
