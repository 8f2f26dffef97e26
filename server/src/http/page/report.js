// @ts-check
// Shows what each netsplit did. The report asks all nodes, so it is read only when contact changes, or on request.
import { ask } from "./api.js";
import { by, element, messageOf } from "./dom.js";

/** @typedef {{title: string, sides: {text: string}[], patterns: {pattern: string, lines: string[]}[]}} Netsplit */
/** @typedef {{unreachable: string[], netsplits: Netsplit[]}} Report */

/** The sides merge after contact has returned, so the report is read once more after this time. */
const SETTLE_MS = 10_000;

/** @param {Netsplit} netsplit */
function netsplitElement({ title, sides, patterns }) {
  const lines = sides.map((side) => element("li", { class: "quiet" }, side.text));
  for (const written of patterns) {
    lines.push(...written.lines.map((line) => element("li", {}, element("code", {}, written.pattern), ` ${line}`)));
  }
  return element("div", { class: "netsplit" }, element("h3", {}, title), element("ul", {}, ...lines));
}

/** @param {Report} report */
function reportElements({ unreachable, netsplits }) {
  const parts = netsplits.map(netsplitElement);
  if (parts.length === 0) parts.push(element("p", { class: "quiet" }, "No netsplit is on record."));
  if (unreachable.length > 0) parts.unshift(element("p", { class: "warn" }, `No answer from ${unreachable.join(", ")}, so that side is missing.`));
  return parts;
}

export class NetsplitReport {
  /** The members that were reachable at the last refresh. @type {string | null} */
  #reachable = null;
  /** The number of the latest read. An earlier one that ends later is dropped. */
  #latest = 0;
  #timer = 0;

  constructor() {
    by("report-reload").addEventListener("click", () => this.#read());
  }

  /** @param {import("./health.js").Member[]} members */
  follow(members) {
    const reachable = JSON.stringify(members.filter((member) => member.alive).map((member) => member.name));
    if (reachable === this.#reachable) return;
    clearTimeout(this.#timer);
    if (this.#reachable !== null) this.#timer = setTimeout(() => this.#read(), SETTLE_MS);
    this.#reachable = reachable;
    this.#read();
  }

  async #read() {
    const number = (this.#latest += 1);
    const parts = await ask("report").then(reportElements,
      (error) => [element("p", { class: "quiet" }, `Cannot read the report: ${messageOf(error)}`)]);
    if (number !== this.#latest) return;
    by("report").replaceChildren(...parts);
    by("report-time").textContent = `As of ${new Date().toLocaleTimeString()}.`;
  }
}
