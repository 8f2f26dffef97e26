// @ts-check
// Shows the values that writes have displaced in a key, and restores them. It uses commands, as some keys are no paths.
import { actionButton, confirmedButton } from "./actions.js";
import { command } from "./api.js";
import { element, messageOf, replace, shown, valueElement } from "./dom.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {{id: string, value: string, event: string, at_ms: number, can_restore: boolean}} Entry */
/** @typedef {{entries: Entry[], has_more: boolean, problem?: string}} Listing */

const PAGE_ENTRIES = 20;

export class KeyHistory {
  #key;
  #change;
  #reload;
  #count = PAGE_ENTRIES;
  /** The whole values that the user has asked for, by the id of their entry. @type {Map<string, HTMLElement>} */
  #wholeValues = new Map();
  #entries = element("div");
  #erase;

  /**
   * @param {Bytes} key
   * @param {import("./view.js").Change} change
   * @param {() => unknown} reload
   */
  constructor(key, change, reload) {
    this.#key = key;
    this.#change = change;
    this.#reload = reload;
    this.#erase = element("p", {}, confirmedButton("erase history", () => change(() => command("DOT.FORGET", key))));
    this.element = element("div", { id: "history", hidden: true }, element("h3", {}, "History"), this.#entries, this.#erase);
  }

  /** @returns {Promise<Listing>} */
  async read() {
    try {
      return JSON.parse(await command("DOT.HISTORY", this.#key, "COUNT", this.#count, "JSON"));
    } catch (error) {
      return { entries: [], has_more: false, problem: messageOf(error) };
    }
  }

  /** @param {Listing} listing */
  update({ entries, has_more: hasMore, problem }) {
    const parts = entries.map((entry) => this.#entryElement(entry));
    if (hasMore) parts.push(element("button", { "type": "button", "data-is": "older", "onclick": () => this.#showOlder() }, "show older"));
    if (problem) parts.push(element("p", { class: "quiet" }, `Cannot read the history: ${problem}`));
    replace(this.#entries, ...parts);
    this.#erase.hidden = entries.length === 0;
    this.element.hidden = parts.length === 0;
  }

  #showOlder() {
    this.#count += PAGE_ENTRIES;
    this.#reload();
  }

  /** @param {Entry} entry */
  #entryElement({ id, value, event, at_ms: atMs, can_restore: canRestore }) {
    const whole = this.#wholeValues.get(id) ?? element("div");
    const card = element("div", { class: "entry" }, element("pre", {}, value), whole,
      element("p", { class: "quiet", title: new Date(atMs).toLocaleString() }, event));
    if (canRestore) {
      // The number of an entry changes with each new one. Its id does not.
      const restore = () => this.#change(() => command("DOT.RESTORE", this.#key, id));
      card.append(element("p", {}, actionButton("restore", `restore ${id}`, restore), " ",
        element("button", { "type": "button", "data-is": `whole ${id}`, "onclick": () => this.#showWhole(id, whole) }, "show in full")));
    }
    return card;
  }

  /**
   * @param {string} id
   * @param {HTMLElement} parent
   */
  async #showWhole(id, parent) {
    this.#wholeValues.set(id, parent);
    try {
      const { values } = await command("DOT.HISTORY", this.#key, "ENTRY", id);
      parent.replaceChildren();
      for (const [type, place, ...siblings] of values) {
        parent.append(element("p", { class: "quiet" }, `${type} ${shown(place)}`), ...siblings.map(valueElement));
      }
    } catch (error) {
      parent.replaceChildren(element("p", { class: "bad" }, messageOf(error)));
    }
  }
}
