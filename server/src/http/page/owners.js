// @ts-check
// Shows the chosen key as each of its owners has it.
import { command } from "./api.js";
import { copyElements } from "./description.js";
import { element } from "./dom.js";

/** @typedef {import("./description.js").Copy} Copy */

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
