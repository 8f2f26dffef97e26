// @ts-check
// Reads the value of a key of any type, and shows it.
import { command } from "./api.js";
import { colourOf } from "./colours.js";
import { dotElements } from "./description.js";
import { element, valueElement } from "./dom.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {{value: Bytes, dot: string, node: string, at: number}} Sibling */
/** @typedef {{context: string | null, siblings: Sibling[]}} Reading The reply of `DOT.GET` for a string. */

const ROWS_SHOWN = 500;
/** @type {Record<string, (string | number)[]>} */
const READS = {
  hash: ["HGETALL"],
  set: ["SMEMBERS"],
  list: ["LRANGE", 0, -1],
  zset: ["ZRANGE", 0, -1, "WITHSCORES"],
  stream: ["XREVRANGE", "+", "-", "COUNT", ROWS_SHOWN],
};

/**
 * Returns the value of a string without a conflict.
 * @param {Sibling} sibling
 * @param {string} summary
 */
export function siblingElement(sibling, summary) {
  const writer = element("p", { class: "quiet dots" },
    `via ${sibling.node}, ${new Date(sibling.at).toLocaleString()}`, ...dotElements([sibling.dot], colourOf));
  // A counter has no single writer. Its summary names all.
  return element("div", { class: "sibling" }, valueElement(sibling.value), summary.startsWith("counter") ? null : writer);
}

/** @param {Bytes} key */
async function documentElements(key) {
  const { fields } = await command("DOT.GET", key);
  const text = await command("JSON.GET", key, "INDENT", "  ", "NEWLINE", "\n", "SPACE", " ");
  const elements = [element("div", { class: "scrolls" }, valueElement(text))];
  if (fields) elements.unshift(element("p", { class: "quiet" }, "This document holds a type of an app. Only its devices can edit it."));
  return elements;
}

/**
 * @param {string} type
 * @param {any[]} reply
 * @returns {unknown[][]}
 */
function rowsOf(type, reply) {
  if (!Array.isArray(reply)) return Object.entries(reply);
  if (type === "list") return reply.map((item, index) => [index, item]);
  if (type === "set") return reply.map((item) => [item]);
  if (type === "stream") return reply.map(([id, fields]) => [id, ...fields]);
  return reply;
}

/**
 * Returns a document as text, and a collection as a table. A stream has its latest entry first.
 * @param {Bytes} key
 * @param {string} type
 */
export async function collectionElements(key, type) {
  if (type === "ReJSON-RL") return documentElements(key);
  const [name, ...options] = READS[type];
  const rows = rowsOf(type, await command(name, key, ...options));
  const body = rows.slice(0, ROWS_SHOWN).map((row) => element("tr", {}, ...row.map((cell) => element("td", {}, valueElement(cell)))));
  const rest = rows.length > ROWS_SHOWN ? element("p", { class: "quiet" }, `and ${rows.length - ROWS_SHOWN} more`) : null;
  return [element("div", { class: "scrolls" }, element("table", {}, element("tbody", {}, ...body)), rest)];
}
