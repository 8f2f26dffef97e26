// @ts-check
// The list of keys, with those that need attention first. The page changes only if the list has.
import { by, element, messageOf, replace, shown } from "./dom.js";
import { Source, scanConflicts, scanKeys, scanUnread } from "./scan.js";

/** @typedef {import("./bytes.js").Bytes} Key */
/** @typedef {{name: string, key: Key, mark: string}} Item */

/** The scan of the history asks every partition. */
const UNREAD_REST_MS = 10_000;
/** The classes of the keys, in the order of the list. */
const MARKS = ["conflict", "unread", ""];

/** @param {Key} key */
export const named = (key) => shown(key) || "(the empty key)";
/** @param {string} id */
const input = (id) => /** @type {HTMLInputElement} */ (by(id));
const buttons = () => [...by("keys").querySelectorAll("button")];

/**
 * The list is a single stop of the Tab key.
 * @param {EventTarget | null | undefined} stop
 */
function setTabStop(stop) {
  for (const button of buttons()) button.tabIndex = button === stop ? 0 : -1;
}

/** @param {KeyboardEvent} event */
function moveFocus(event) {
  const all = buttons();
  const at = all.findIndex((button) => button === event.target);
  const to = { ArrowUp: at - 1, ArrowDown: at + 1, Home: 0, End: all.length - 1 }[event.key];
  if (to === undefined) return;
  event.preventDefault();
  all[to]?.focus();
}

export class KeyList {
  #onChoose;
  #search = { matching: "*", batches: 1 };
  #all = new Source(scanKeys, 0, () => this.#render());
  #conflicts = new Source(scanConflicts, 0, () => this.#render());
  #unread = new Source(scanUnread, UNREAD_REST_MS, () => this.#render());
  #sources = [this.#all, this.#conflicts, this.#unread];
  #rendered = "";
  /** @type {string | null} */
  #chosen = null;

  /** @param {(key: Key) => unknown} onChoose */
  constructor(onChoose) {
    this.#onChoose = onChoose;
    by("search").addEventListener("submit", (event) => {
      event.preventDefault();
      this.#startSearch();
    });
    by("conflicts").addEventListener("change", () => this.#startSearch());
    by("unread").addEventListener("change", () => this.#startSearch());
    by("more").addEventListener("click", () => {
      this.#search = { ...this.#search, batches: this.#search.batches + 1 };
      this.reload();
    });
    by("keys").addEventListener("keydown", moveFocus);
    by("keys").addEventListener("focusin", (event) => setTabStop(event.target));
  }

  /** Repeats the scans that have ended and rested. */
  follow() {
    for (const source of this.#sources) if (source.isDue) source.read(this.#search);
  }

  reload() {
    for (const source of this.#sources) source.read(this.#search);
  }

  /** @param {Key} key */
  markChosen(key) {
    this.#chosen = shown(key);
    for (const button of buttons()) button.toggleAttribute("aria-current", button.dataset.key === this.#chosen);
  }

  #startSearch() {
    this.#search = { matching: input("pattern").value || "*", batches: 1 };
    for (const source of this.#sources) {
      source.listing = null;
      source.error = null;
    }
    by("count").textContent = "Searching…";
    this.reload();
  }

  /** Returns the sources that the checkboxes ask for. The list is empty, or has failed, only if those are or have. */
  #wanted() {
    const wanted = [];
    if (input("conflicts").checked) wanted.push(this.#conflicts);
    if (input("unread").checked) wanted.push(this.#unread);
    return wanted.length > 0 ? wanted : [this.#all];
  }

  /** @param {Source[]} sources */
  #items(sources) {
    /** @type {Map<string, Item>} */
    const items = new Map();
    for (const [rank, source] of [this.#conflicts, this.#unread, this.#all].entries()) {
      if (!sources.includes(source)) continue;
      const found = (source.listing?.keys ?? []).map((key) => ({ name: shown(key), key, mark: MARKS[rank] }));
      found.sort((one, other) => (one.name < other.name ? -1 : 1));
      for (const item of found) if (!items.has(item.name)) items.set(item.name, item);
    }
    return [...items.values()];
  }

  #render() {
    const wanted = this.#wanted();
    const failed = wanted.find((source) => source.error);
    if (failed) {
      by("count").textContent = `Cannot list the keys now: ${messageOf(failed.error)}`;
      return;
    }
    if (wanted.some((source) => source.listing === null)) return;
    // A user who may not list conflicts or history gets no marks.
    const items = this.#items(wanted.includes(this.#all) ? this.#sources : wanted);
    const isComplete = wanted.every((source) => source.listing?.isComplete);
    const count = `${items.length.toLocaleString()} ${items.length === 1 ? "key" : "keys"}`;
    by("more").hidden = isComplete;
    if (!isComplete) by("count").textContent = `${count} so far. The search has not reached the end.`;
    else by("count").textContent = items.length > 10 ? count : "";

    const state = JSON.stringify([isComplete, items]);
    if (state === this.#rendered) return;
    this.#rendered = state;
    const rows = items.map((item) => element("li", {}, this.#button(item)));
    if (rows.length === 0) rows.push(element("li", { class: "quiet" }, isComplete ? "No keys." : "No keys so far."));
    replace(by("keys"), ...rows);
    const all = buttons();
    setTabStop(all.find((button) => button === document.activeElement) ?? all[0]);
  }

  /** @param {Item} item */
  #button({ name, key, mark }) {
    return element("button", {
      "type": "button",
      "class": mark || null,
      "data-key": name,
      "data-is": `key ${name}`,
      "aria-current": name === this.#chosen ? "" : null,
      "onclick": () => this.#onChoose(key),
    }, named(key));
  }
}
