/** Knows the documents of a storage that have unsent or rejected edits, whichever tab has made them, and has the unsent ones uploaded. */

import type { Document, Saved, Status } from "./document.js";
import { Emitter } from "./emitter.js";
import type { RejectedEdit } from "./rejected.js";

/** Another tab that is still writing to a document uploads it too. */
const QUIET_MS = 2_000;
const WORST_FIRST: Saved[] = ["failed", "saving", "device", "cluster"];

export class Unsent extends Emitter<{ change: undefined; checked: undefined; rejected: undefined }> {
  /** The keys that may have unsent edits, as far as the storage tells. A copy in memory knows better. */
  #stored = new Set<string>();
  readonly #loaded = new Map<string, Document>();
  /** Those of them whose edits are on their way to the cluster. */
  readonly #busy = new Set<Document>();
  /** The copies that have nothing to upload, although the storage lists them: their edits are rejected. */
  readonly #settled = new Set<string>();
  readonly #rejected = new Map<string, readonly RejectedEdit[]>();
  /** The stored keys whose copies have been read since their last write. */
  readonly #seen = new Set<string>();
  /** The time at which another tab last wrote to each key. */
  readonly #writtenMs = new Map<string, number>();
  /** The copies that were closed while the storage was being asked, and whether they had unsent edits. */
  #closedMeanwhile = new Map<string, boolean>();
  #checking: Promise<void> = Promise.resolve();
  #nextCheck?: Promise<void>;
  #isKnown = false;

  constructor(
    private readonly list: () => Promise<string[]>,
    private readonly upload: (key: string) => void,
  ) {
    super();
  }

  /** The keys that may have unsent edits. */
  get keys(): string[] {
    return [...new Set([...this.#stored, ...this.#loaded.keys()])].sort();
  }

  /** Returns whether the storage says that a key may have unsent edits. */
  isStored(key: string): boolean {
    return this.#stored.has(key);
  }

  /** The keys that may have rejected edits which are not known yet. */
  get unseenKeys(): string[] {
    return [...this.#stored].filter((key) => !this.#seen.has(key) && !this.#loaded.has(key));
  }

  /** The keys that may have edits to upload and are not in memory, once the storage has been asked. */
  get closedKeys(): string[] | undefined {
    return this.#isKnown ? [...this.#stored].filter((key) => !this.#loaded.has(key) && !this.#settled.has(key)) : undefined;
  }

  /** The known rejected edits, by key. */
  get rejected(): RejectedEdit[] {
    return [...this.#rejected.keys()].sort().flatMap((key) => this.#rejected.get(key)!);
  }

  /** Returns how far the edits of the documents with a prefix have come. */
  savedOf(prefix: string): Saved {
    const saved = this.progressOf(prefix);
    return saved === "cluster" && [...this.#rejected.keys()].some((key) => key.startsWith(prefix)) ? "device" : saved;
  }

  /** Like `savedOf`, without the rejected edits. */
  progressOf(prefix: string): Saved {
    let worst: Saved = !this.#isKnown || this.#hasStored(prefix) ? "device" : "cluster";
    for (const { key, saved } of this.#busy) {
      if (key.startsWith(prefix) && WORST_FIRST.indexOf(saved) < WORST_FIRST.indexOf(worst)) worst = saved;
    }
    return worst;
  }

  /** Returns the status that the unsent edits of the documents with a prefix amount to. */
  statusOf(prefix: string): Status {
    for (const { key, status } of this.#busy) if (key.startsWith(prefix) && status.state === "failed") return status;
    return { state: this.progressOf(prefix) === "cluster" ? "synced" : "syncing" };
  }

  /** Follows a copy in memory until `release`. */
  watch(document: Document): void {
    const { key } = document;
    const onChange = (): void => {
      const hasOnlyRejected = document.saved === "device" && document.unsent === 0;
      if (document.status.state === "deleted" || hasOnlyRejected) this.#settled.add(key);
      else if (!document.isClosed) this.#settled.delete(key);
      const isBusy = document.saved !== "cluster" && this.#loaded.get(key) === document && !this.#settled.has(key);
      if (isBusy) this.#busy.add(document);
      else this.#busy.delete(document);
      this.emit("change", undefined);
    };
    this.#loaded.set(key, document);
    document.on("saved", onChange);
    document.on("status", onChange);
    document.on("unsent", () => document.rejected.length > 0 && onChange());
    document.on("rejected", (edits) => (this.#setRejected(key, edits), onChange()));
    this.#setRejected(key, document.rejected);
    onChange();
  }

  release(document: Document): void {
    const { key } = document;
    const isOnlyHere = document.unsent > 0 || document.rejected.length > 0;
    this.#loaded.delete(key);
    this.#busy.delete(document);
    this.#note(key, isOnlyHere);
    this.#closedMeanwhile.set(key, isOnlyHere);
    if (isOnlyHere) this.#seen.add(key);
    this.emit("change", undefined);
  }

  noteWrites(keys: string[]): void {
    for (const key of keys) {
      this.#writtenMs.set(key, Date.now());
      this.#seen.delete(key);
      if (!this.#loaded.has(key)) this.#settled.delete(key);
    }
  }

  /** Asks the storage again, and uploads what no other tab seems to. With `isUrgent` it uploads all. */
  check(isUrgent = false): Promise<void> {
    if (isUrgent) this.#writtenMs.clear();
    // A check that is under way may have asked too early.
    this.#nextCheck ??= this.#checking.then(() => {
      const done = this.#check();
      [this.#checking, this.#nextCheck] = [done.catch(() => {}), undefined];
      return done;
    });
    return this.#nextCheck;
  }

  async #check(): Promise<void> {
    this.#closedMeanwhile = new Map();
    this.#stored = new Set(await this.list());
    this.#closedMeanwhile.forEach((isUnsent, key) => this.#note(key, isUnsent));
    this.#isKnown = true;
    // Another tab has dismissed them.
    for (const key of this.#rejected.keys()) if (!this.#stored.has(key) && !this.#loaded.has(key)) this.#setRejected(key, []);
    this.#writtenMs.forEach((ms, key) => Date.now() - ms > QUIET_MS && this.#writtenMs.delete(key));
    const checks = [];
    for (const key of this.#stored) {
      const document = this.#loaded.get(key);
      // The word of the other tab's write may have been lost with that tab.
      if (document?.saved === "cluster" && !this.#writtenMs.has(key)) checks.push(document.summarize().catch(() => {}));
      else if (!document && !this.#writtenMs.has(key) && !this.#settled.has(key)) this.upload(key);
    }
    await Promise.all(checks);
    this.emit("change", undefined);
    this.emit("checked", undefined);
  }

  #setRejected(key: string, edits: readonly RejectedEdit[]): void {
    const idsOf = (all: readonly RejectedEdit[] = []): string => all.map((edit) => edit.id).join();
    if (idsOf(edits) === idsOf(this.#rejected.get(key))) return;
    if (edits.length > 0) this.#rejected.set(key, edits);
    else this.#rejected.delete(key);
    this.emit("rejected", undefined);
  }

  #note(key: string, isUnsent: boolean): void {
    if (isUnsent) this.#stored.add(key);
    else this.#stored.delete(key);
  }

  #hasStored(prefix: string): boolean {
    for (const key of this.#stored) if (key.startsWith(prefix) && !this.#loaded.has(key) && !this.#settled.has(key)) return true;
    return false;
  }
}
