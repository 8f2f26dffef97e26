// @ts-check
// Scans for keys. A page has only the matches among the keys that the node has looked at, so a scan takes many.
import { ask, command } from "./api.js";

/** @typedef {import("./bytes.js").Bytes} Key */
/** @typedef {{keys: Key[], isComplete: boolean}} Listing */
/** @typedef {{matching: string, batches: number}} Search Each "More" adds a batch. */

/** A batch ends with so many keys, or after so many pages. */
const BATCH_KEYS = 200;
const BATCH_PAGES = 50;
/** The keys that the node looks at for a page, if few of them may match. */
const SPARSE_PAGE_KEYS = 1000;

/**
 * @param {number} batches
 * @param {(cursor: string) => Promise<{keys: Key[], cursor: string}>} readPage
 * @returns {Promise<Listing>}
 */
async function scan(batches, readPage) {
  const keys = [];
  let cursor = "0";
  for (let pages = 0; pages < batches * BATCH_PAGES && keys.length < batches * BATCH_KEYS; pages += 1) {
    const page = await readPage(cursor);
    keys.push(...page.keys);
    cursor = String(page.cursor);
    if (cursor === "0") break;
  }
  return { keys, isComplete: cursor === "0" };
}

/** @param {Search} search */
export function scanKeys({ matching, batches }) {
  const count = String(matching === "*" ? BATCH_KEYS : SPARSE_PAGE_KEYS);
  return scan(batches, (cursor) => ask(`kv?${new URLSearchParams({ matching, cursor, count })}`));
}

/** @param {Search} search */
export function scanConflicts({ matching, batches }) {
  const count = String(SPARSE_PAGE_KEYS);
  return scan(batches, (cursor) => ask(`kv?${new URLSearchParams({ matching, cursor, count, conflicts: "true" })}`));
}

/**
 * Finds the keys that have unread values in their history. Some of them may no longer exist.
 * @param {Search} search
 */
export function scanUnread({ matching, batches }) {
  return scan(batches, async (cursor) => {
    /** @type {{cursor: string, keys: [number, Key][]}} */
    const page = await command("DOT.HISTORYSCAN", cursor, "MATCH", matching);
    return { cursor: page.cursor, keys: page.keys.map(([, key]) => key) };
  });
}

/** The outcome of a scan that is repeated from time to time. */
export class Source {
  /** `null` until the first scan of a search ends. @type {Listing | null} */
  listing = null;
  /** Why the latest scan has failed. @type {unknown} */
  error = null;
  #scan;
  #restMs;
  #onUpdate;
  /** The number of the latest scan. An earlier one that ends later is dropped. */
  #latest = 0;
  #dueAt = 0;

  /**
   * @param {(search: Search) => Promise<Listing>} scan
   * @param {number} restMs The least time between two scans that nobody has asked for.
   * @param {() => void} onUpdate
   */
  constructor(scan, restMs, onUpdate) {
    this.#scan = scan;
    this.#restMs = restMs;
    this.#onUpdate = onUpdate;
  }

  get isDue() {
    return performance.now() >= this.#dueAt;
  }

  /** @param {Search} search */
  async read(search) {
    const number = (this.#latest += 1);
    const began = performance.now();
    this.#dueAt = Infinity;
    const outcome = await this.#scan(search).then((listing) => ({ listing, error: null }), (error) => ({ listing: this.listing, error }));
    if (number !== this.#latest) return;
    this.listing = outcome.listing;
    this.error = outcome.error;
    // A long scan is followed by a long rest, so that an open page does not keep the cluster busy.
    const now = performance.now();
    this.#dueAt = now + Math.max(this.#restMs, outcome.error ? 0 : 2 * (now - began));
    this.#onUpdate();
  }
}
