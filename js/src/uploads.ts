/** Syncs the documents that are not open: those with unsent edits, and those that a collection has reported. */

import type { Document } from "./document.js";

/** The number of documents that sync at once, besides those that have failed. It grows while they are small. */
const AT_ONCE = 8;
const SMALL_AT_ONCE = 256;

/** Gets a copy once it has synced or failed, or the reason that it cannot be opened. */
export type Download = (document: Document | Error) => Promise<void>;

/** Opens a key's copy for the time of `work`, unless the app has it open. */
type Borrow = (key: string, connects: (unsent: number) => boolean, work: (document: Document) => Promise<void>) => Promise<unknown>;

export class Uploads {
  readonly #waiting = new Set<string>();
  /** The function that ends each running upload. */
  readonly #running = new Map<string, () => void>();
  readonly #failed = new Set<string>();
  #isConnected = false;
  #atOnce = AT_ONCE;

  constructor(
    private readonly borrow: Borrow,
    private readonly downloadsOf: (key: string) => Download[],
    private readonly onEnd: () => void,
  ) {}

  /** Takes a key whose copy may have unsent edits, or be stale. */
  add(key: string): void {
    if (this.#failed.has(key)) this.stop(key);
    this.#waiting.add(key);
    this.#next();
  }

  /** Like `add`, for a key that others wait for. */
  addFirst(key: string): void {
    if (this.#isConnected && !this.#running.has(key)) this.#start(key);
  }

  /** Ends the upload of a key, because the app opens it. */
  stop(key: string): void {
    this.#waiting.delete(key);
    this.#running.get(key)?.();
  }

  setConnected(isConnected: boolean): void {
    this.#isConnected = isConnected;
    this.#running.forEach((stop, key) => (this.#waiting.add(key), stop()));
    this.#next();
  }

  #next(): void {
    for (const key of this.#waiting) {
      if (!this.#isConnected || this.#running.size - this.#failed.size >= this.#atOnce) return;
      if (!this.#running.has(key)) this.#start(key);
    }
  }

  #start(key: string): void {
    let stop = (): void => {};
    const ended = new Promise<void>((resolve) => (stop = resolve));
    this.#waiting.delete(key);
    this.#running.set(key, stop);
    const downloads = this.downloadsOf(key);
    const settled: Promise<void>[] = [];
    const settle = (outcome: Document | Error): unknown => settled.push(...downloads.splice(0).map((download) => download(outcome)));
    const upload = async (document: Document): Promise<void> => {
      const check = (): void => {
        const { status } = document;
        if (document.isClosed) return;
        if (status.state === "failed" ? status.problem !== "unavailable" : ["synced", "deleted"].includes(status.state)) settle(document);
        if (downloads.length > 0) return;
        if (document.unsent === 0 || status.state === "deleted") stop();
        if (status.state === "failed") this.#failed.add(key);
        this.#next();
      };
      document.on("status", check);
      document.on("unsent", check);
      check();
      await ended;
      await Promise.all(settled);
      this.#atOnce = document.isSmall ? Math.min(this.#atOnce + 1, SMALL_AT_ONCE) : AT_ONCE;
    };
    const end = (): void => {
      this.#running.delete(key);
      this.#failed.delete(key);
      this.#next();
      this.onEnd();
    };
    // A copy that cannot be opened is another process's, or reports its damage when the app opens it.
    this.borrow(key, (unsent) => unsent > 0 || downloads.length > 0, upload)
      .catch((error: unknown) => settle(new Error(String(error))))
      .then(end, end);
  }
}
