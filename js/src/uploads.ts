/** Uploads the edits of the documents that are not open. */

import type { Document } from "./document.js";

/** The number of documents that upload at once, besides those that have failed. */
const AT_ONCE = 8;

/** Opens a key's copy for the time of `work`, unless the app has it open. */
type Borrow = (key: string, work: (document: Document) => Promise<void>) => Promise<unknown>;

export class Uploads {
  readonly #waiting = new Set<string>();
  /** The function that ends each running upload. */
  readonly #running = new Map<string, () => void>();
  readonly #failed = new Set<string>();
  #isConnected = false;

  constructor(private readonly borrow: Borrow) {}

  /** Takes a key whose copy may have unsent edits. */
  add(key: string): void {
    this.#waiting.add(key);
    this.#next();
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
      if (!this.#isConnected || this.#running.size - this.#failed.size >= AT_ONCE) return;
      if (!this.#running.has(key)) this.#start(key);
    }
  }

  #start(key: string): void {
    let stop = (): void => {};
    const ended = new Promise<void>((resolve) => (stop = resolve));
    this.#waiting.delete(key);
    this.#running.set(key, stop);
    const upload = (document: Document): Promise<void> => {
      const check = (): void => {
        if (document.unsent === 0 || document.status.state === "deleted") stop();
        if (document.status.state === "failed") this.#failed.add(key);
        this.#next();
      };
      document.on("status", check);
      document.on("unsent", check);
      check();
      return ended;
    };
    const end = (): void => {
      this.#running.delete(key);
      this.#failed.delete(key);
      this.#next();
    };
    // A copy that cannot be opened is another process's, or reports its damage when the app opens it.
    this.borrow(key, upload).then(end, end);
  }
}
