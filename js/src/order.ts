/**
 * Lets the edits of all documents leave in the order in which they were made, if the node asks for that.
 *
 * Each copy knows the time of its oldest unsent edit, and may upload up to the least such time of the others.
 */

/** The time within which another tab tells of an edit. */
const TELLING_MS = 250;

/** The parts of a client that the order uses. */
export interface OrderHost {
  isOrdered(): boolean;
  /** The keys that may have unsent edits and are not in memory, or `undefined` until the storage has said. */
  closedKeys(): string[] | undefined;
  /** Loads a copy and releases it. */
  read(key: string): Promise<unknown>;
  /** Begins the upload of a closed copy, however many others are running. */
  upload(key: string): void;
}

/** The parts of a document that the order uses. */
interface Document {
  readonly key: string;
  readonly oldestUnsentMs: number | null;
  uploadAgain(): void;
}

export class Order {
  /** The times of the copies in memory that have edits to upload, and the copies whose times may have changed. */
  readonly #loaded = new Map<Document, number>();
  readonly #changed = new Set<Document>();
  /** The last known times of the other copies. `null` stands for no edit that could be uploaded. */
  readonly #closed = new Map<string, number | null>();
  /** The copies that an older edit has held up. */
  readonly #held = new Set<Document>();
  #isReading = false;

  constructor(private readonly host: OrderHost) {}

  /** Notes that a copy may have got an edit, or uploaded one. */
  noteChange(document: Document): void {
    this.#changed.add(document);
  }

  /** Notes the time of a copy that leaves the memory. */
  release(document: Document, oldestMs: number | null): void {
    this.#loaded.delete(document);
    this.#changed.delete(document);
    this.#held.delete(document);
    if (oldestMs === null) this.#closed.delete(document.key);
    else this.#closed.set(document.key, oldestMs);
  }

  /** Notes that a copy has nothing to upload, or cannot be opened. It must not hold up the others. */
  skip(key: string): void {
    this.#closed.set(key, null);
    this.proceed();
  }

  /** Reading a copy after each write of another tab would never end, so it counts as edited now. */
  noteWrites(keys: string[]): void {
    for (const key of keys) if (this.#closed.get(key) === null) this.#closed.set(key, Date.now() - TELLING_MS);
  }

  /** Returns the time up to which a copy may upload its edits, or `null` for all. */
  limitOf(document: Document): number | null {
    if (!this.host.isOrdered()) return null;
    this.#update();
    const ownMs = this.#loaded.get(document);
    if (ownMs === undefined) return null;
    let limitMs = this.#oldestClosed()?.atMs ?? Infinity;
    for (const [other, atMs] of this.#loaded) if (other !== document) limitMs = Math.min(limitMs, atMs);
    if (limitMs < ownMs) this.#held.add(document);
    else this.#held.delete(document);
    return limitMs === Infinity ? null : Math.max(limitMs, 0);
  }

  /** Lets the oldest edit go on, if any waits for it. */
  proceed(): void {
    if (this.#held.size === 0 || !this.host.isOrdered()) return;
    this.#update();
    const closed = this.#oldestClosed();
    const oldestMs = [...this.#loaded.values()].reduce((least, atMs) => Math.min(least, atMs), closed?.atMs ?? Infinity);
    if (closed?.key !== undefined && closed.atMs === oldestMs) this.host.upload(closed.key);
    for (const document of this.#held) {
      if ((this.#loaded.get(document) ?? -1) > oldestMs) continue;
      this.#held.delete(document);
      document.uploadAgain();
    }
  }

  #update(): void {
    for (const document of this.#changed) {
      const atMs = document.oldestUnsentMs;
      if (atMs === null) this.#loaded.delete(document);
      else this.#loaded.set(document, atMs);
    }
    this.#changed.clear();
  }

  /** Returns the closed copy with the oldest edit. While any is not known, that is one without a key, before all others. */
  #oldestClosed(): { key?: string; atMs: number } | undefined {
    const keys = this.host.closedKeys();
    const unknown = keys?.filter((key) => !this.#closed.has(key));
    if (!keys || unknown?.length) {
      void this.#read(unknown ?? []);
      return { atMs: -1 };
    }
    let oldest: { key: string; atMs: number } | undefined;
    for (const key of keys) {
      const atMs = this.#closed.get(key) ?? Infinity;
      if (atMs < (oldest?.atMs ?? Infinity)) oldest = { key, atMs };
    }
    return oldest;
  }

  async #read(keys: string[]): Promise<void> {
    if (this.#isReading || keys.length === 0) return;
    this.#isReading = true;
    for (const key of keys) {
      await this.host.read(key).catch(() => {});
      if (!this.#closed.has(key)) this.#closed.set(key, null);
    }
    this.#isReading = false;
    this.proceed();
  }
}
