// @ts-check
// Shows the chosen key as each of its owners has it.
import { command } from "./api.js";
import { spell } from "./bytes.js";
import { copyElements } from "./description.js";
import { element } from "./dom.js";
import { table } from "./table.js";

/** @typedef {import("./description.js").Copy} Copy */
/** @typedef {{cell: import("./bytes.js").Bytes, dots: string[]}} Cell */

/**
 * Returns no copies if the user may not run the command.
 * @param {unknown} key
 * @returns {Promise<Copy[]>}
 */
export function readCopies(key) {
  return command("DOT.SHOW", key, "OWNERS", "JSON").then(JSON.parse, () => []);
}

/**
 * Returns the summary of a key, or `null` if the user or a node of an earlier release cannot give it.
 * @param {unknown} key
 * @returns {Promise<string | null>}
 */
export function readSummary(key) {
  return command("DOT.SHOW", key, "JSON").then((json) => JSON.parse(json).summary, () => null);
}

/**
 * @param {Copy[]} copies
 * @param {import("./description.js").ColourOf} colourOf
 */
export function copiesElement(copies, colourOf) {
  const cards = copies.map((copy) => {
    const card = element("div", { class: "copy" }, element("h4", {}, `at ${copy.node}`), ...copyElements(copy, colourOf));
    card.style.setProperty("--node", colourOf(copy.node));
    return card;
  });
  return element("div", { class: "copies" }, ...cards);
}

/** @param {{reachable: unknown, cells: Cell[] | null}} owner */
function ownerRow(owner) {
  const cells = Array.isArray(owner.cells)
    ? owner.cells.map(({ cell, dots }) => `${spell(cell, "plain")}: ${dots.join(" ")}`).join("\n")
    : owner.cells;
  return { ...owner, reachable: owner.reachable ? "yes" : "no", cells };
}

/**
 * Returns where each owner stands, as `DOT.EXPLAIN` says it.
 * @param {unknown} key
 */
export async function clockElements(key) {
  const { slot, partition, owners, "preference-list": order } = await command("DOT.EXPLAIN", key);
  const place = `slot ${slot}, partition ${partition}, preference list ${(order ?? []).join(", ")}`;
  return [element("p", { class: "quiet" }, place), table(owners.map(ownerRow))];
}
