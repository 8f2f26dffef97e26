// @ts-check
// The list of keys. It is read again at every refresh, and the page changes only if the list has.
import { ask } from "./api.js";
import { by, element, messageOf, replace, shown } from "./dom.js";

/** @typedef {string | {base64: string}} Key */
/** @typedef {{keys: Key[], cursor: string}} Listing */

const PAGE_KEYS = 200;
/** A page may have no matching key. After so many the user must ask for more. */
const MAX_EMPTY_PAGES = 50;

/** @param {Key} key */
export const named = (key) => shown(key) || "(the empty key)";

/**
 * Scans until `batches` pages have had keys.
 * @param {Record<string, string>} filter
 * @param {number} batches
 * @returns {Promise<Listing>}
 */
async function scan(filter, batches) {
  const keys = [];
  let cursor = "0";
  let emptyPages = 0;
  do {
    const page = await ask(`kv?${new URLSearchParams({ ...filter, cursor, count: String(PAGE_KEYS) })}`);
    keys.push(...page.keys);
    cursor = String(page.cursor);
    emptyPages += 1;
    if (page.keys.length > 0 || emptyPages === MAX_EMPTY_PAGES) {
      batches -= 1;
      emptyPages = 0;
    }
  } while (cursor !== "0" && batches > 0);
  return { keys, cursor };
}

/**
 * Returns the first keys with conflicts, and at least those before the cursor `until`.
 * @param {string} matching
 * @param {string} until
 * @returns {Promise<Key[]>}
 */
async function scanConflicts(matching, until) {
  const keys = [];
  let cursor = "0";
  do {
    const page = await ask(`kv?${new URLSearchParams({ matching, cursor, conflicts: "true", count: String(PAGE_KEYS) })}`);
    keys.push(...page.keys);
    cursor = String(page.cursor);
  } while (cursor !== "0" && (until === "0" || Number(cursor) < Number(until)));
  return keys;
}

export class KeyList {
  #onChoose;
  #matching = "*";
  #batches = 1;
  /** The number of the latest read. An earlier one that ends later is dropped. */
  #read = 0;
  #isReading = false;
  #rendered = "";
  /** @type {string | null} */
  #chosen = null;

  /** @param {(key: Key) => unknown} onChoose */
  constructor(onChoose) {
    this.#onChoose = onChoose;
    by("search").addEventListener("submit", (event) => {
      event.preventDefault();
      this.#search();
    });
    by("conflicts").addEventListener("change", () => this.#search());
    by("more").addEventListener("click", () => {
      this.#batches += 1;
      this.reload();
    });
  }

  /** Reads the list again, unless the last read is still under way. */
  async follow() {
    if (!this.#isReading) await this.reload();
  }

  async reload() {
    const read = (this.#read += 1);
    this.#isReading = true;
    try {
      const matching = this.#matching;
      const onlyConflicts = /** @type {HTMLInputElement} */ (by("conflicts")).checked;
      const listing = await scan(onlyConflicts ? { matching, conflicts: "true" } : { matching }, this.#batches);
      // A user who may not list conflicts gets no marks.
      const conflicts = onlyConflicts ? listing.keys : await scanConflicts(matching, listing.cursor).catch(() => []);
      if (read === this.#read) this.#render(listing, conflicts);
    } catch (error) {
      if (read === this.#read) by("count").textContent = `Cannot list the keys now: ${messageOf(error)}`;
    }
    if (read === this.#read) this.#isReading = false;
  }

  /** @param {Key} key */
  markChosen(key) {
    this.#chosen = shown(key);
    for (const button of by("keys").querySelectorAll("button")) {
      button.toggleAttribute("aria-current", button.dataset.key === this.#chosen);
    }
  }

  #search() {
    this.#matching = /** @type {HTMLInputElement} */ (by("pattern")).value || "*";
    this.#batches = 1;
    this.reload();
  }

  /**
   * @param {Listing} listing
   * @param {Key[]} conflicts
   */
  #render({ keys, cursor }, conflicts) {
    const isComplete = cursor === "0";
    const marked = new Set(conflicts.map(shown));
    const byName = new Map([...keys, ...conflicts].map((key) => [shown(key), key]));
    const entries = [...byName].sort(([one], [other]) => (one < other ? -1 : 1));
    // Among many keys, a conflict would not be found.
    if (!isComplete) entries.sort(([one], [other]) => Number(marked.has(other)) - Number(marked.has(one)));

    by("more").hidden = isComplete;
    by("count").textContent = entries.length > 10 ? `${entries.length.toLocaleString()} keys${isComplete ? "" : " so far"}` : "";
    const state = JSON.stringify([isComplete, entries.map(([name]) => [name, marked.has(name)])]);
    if (state === this.#rendered) return;
    this.#rendered = state;
    const items = entries.map(([name, key]) => element("li", {}, element("button", {
      "type": "button",
      "class": marked.has(name) ? "conflict" : null,
      "data-key": name,
      "data-is": `key ${name}`,
      "aria-current": name === this.#chosen ? "" : null,
      "onclick": () => this.#onChoose(key),
    }, named(key))));
    if (items.length === 0) items.push(element("li", { class: "quiet" }, isComplete ? "No keys." : "No keys so far."));
    replace(by("keys"), ...items);
  }
}
