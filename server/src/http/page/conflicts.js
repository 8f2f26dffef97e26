// @ts-check
// Shows and resolves the conflicts of a key of any type.
import { actionButton } from "./actions.js";
import { command } from "./api.js";
import { colourOf } from "./colours.js";
import { dotElements } from "./description.js";
import { element, shown, valueElement } from "./dom.js";
import { table } from "./table.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {{id?: string, kind: string, path: Bytes, values: unknown[], nodes?: string[], times: number[], dots?: string[]}} Conflict */
/** @typedef {{type: string, conflicts: Conflict[], contents: {at: number}[], cursor: string}} Page */

const CONFLICTS_PER_PAGE = 50;
const SIBLINGS_SHOWN = 50;

/**
 * For each other kind than siblings: its cause, and the labels of its first and its other values.
 * @type {Record<string, string[]>}
 */
const KINDS = {
  "types": ["was written concurrently as several types", "keep this type", "keep this type"],
  "removed-member": ["was removed while it was edited", "keep this one", "remove it"],
  "removed-element": ["has an element that was removed while it was edited", "dismiss", "restore"],
  "text": ["has edits that overlap", "keep this one", "restore this one"],
  "record": ["was edited while another record took its place", "keep this one", "restore this one"],
  "move": ["had another destination too", "leave it here", "move it here"],
};

export class Conflicts {
  #key;
  #change;
  #reload;
  #pages = 1;

  /**
   * @param {Bytes} key
   * @param {import("./view.js").Change} change
   * @param {() => unknown} reload
   */
  constructor(key, change, reload) {
    this.#key = key;
    this.#change = change;
    this.#reload = reload;
  }

  /** Returns the elements for as many pages as the user has asked for, and a button for the next. */
  async read() {
    const parts = [];
    let cursor = "0";
    for (let pages = 0; pages < this.#pages; pages += 1) {
      /** @type {Page} */
      const page = await command("DOT.GET", this.#key, "CURSOR", cursor, "COUNT", CONFLICTS_PER_PAGE, "DETAILS");
      if (pages === 0 && page.conflicts.length > 1 && page.conflicts[0].id) parts.push(this.#policyButtons(page.conflicts));
      for (const conflict of page.conflicts) parts.push(...this.#conflictElements(page.type, conflict));
      if (page.contents.length > 0) parts.push(table(page.contents.map((row) => ({ ...row, at: new Date(row.at).toLocaleString() }))));
      cursor = page.cursor;
      if (cursor === "0") return parts;
    }
    return [...parts, element("button", { "type": "button", "data-is": "more", "onclick": () => this.#showMore() }, "show more")];
  }

  #showMore() {
    this.#pages += 1;
    this.#reload();
  }

  /**
   * @param {string} label
   * @param {...(string | number)} how
   */
  #resolveButton(label, ...how) {
    return actionButton(label, how.join(" "), () => this.#change(() => command("DOT.RESOLVE", this.#key, ...how)));
  }

  /**
   * @param {string} type
   * @param {Conflict} conflict
   */
  #conflictElements(type, { id, kind, path, values, nodes, times, dots = [] }) {
    const [cause, ...labels] = KINDS[kind] ?? [`has ${values.length} siblings from concurrent writes`, "keep this one", "keep this one"];
    let place = type === "list" ? `Element ${path}` : shown(path);
    if (kind === "types" || type === "string") place = "The key";
    const removal = { "removed-element": 0, "removed-member": values.length - 1 }[kind];
    const cards = values.slice(0, SIBLINGS_SHOWN).map((value, index) => {
      const writer = nodes ? `, via ${nodes[index]}, ${new Date(times[index]).toLocaleString()}` : "";
      const button = id ? this.#resolveButton(labels[Math.min(index, 1)], "PICK", index + 1, "CONFLICT", id) : null;
      return element("div", { class: "sibling" }, valueElement(index === removal ? "(removed)" : value),
        element("p", { class: "quiet dots" }, `${index === 0 ? "shown" : "hidden"}${writer}`, ...dotElements(dots.slice(index, index + 1), colourOf), button));
    });
    if (values.length > SIBLINGS_SHOWN) cards.push(element("p", { class: "quiet" }, `and ${values.length - SIBLINGS_SHOWN} more`));
    return [element("p", { class: "warn" }, `${place} ${cause}.`), ...cards];
  }

  /**
   * Returns buttons that resolve all conflicts of the key in one way.
   * @param {Conflict[]} conflicts
   */
  #policyButtons(conflicts) {
    const nodes = [...new Set(conflicts.flatMap((conflict) => conflict.nodes ?? []))].sort();
    const buttons = [
      this.#resolveButton("what shows", "LWW"), this.#resolveButton("the least", "MIN"), this.#resolveButton("the greatest", "MAX"),
      ...nodes.map((node) => this.#resolveButton(`that of node ${node}`, "NODE", node)),
    ];
    return element("p", {}, "Of every conflict, keep", ...buttons.flatMap((button) => [" ", button]));
  }
}
