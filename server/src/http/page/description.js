// @ts-check
// Renders the descriptions of keys that `DOT.SHOW .. JSON` returns.
import { element } from "./dom.js";

/** @typedef {{label: string, value: string, role: string, origin: string, at_ms: number | null, dots: string[]}} Row */
/** @typedef {{title: string, rows: Row[], note: string}} Section */
/** @typedef {{summary: string, sections: Section[]}} Description */
/** @typedef {Description & {node: string, lacks: string[], outdated: string[]}} Copy */
/** @typedef {(node: string) => string} ColourOf */

const DOTS_SHOWN = 6;

/**
 * Returns each dot in the colour of its node.
 * @param {string[]} dots
 * @param {ColourOf} colourOf
 */
export function dotElements(dots, colourOf) {
  const elements = dots.slice(0, DOTS_SHOWN).map((dot) => {
    const chip = element("code", { class: "chip", title: "dot: node.incarnation:counter" }, dot);
    chip.style.setProperty("--node", colourOf(dot.slice(0, dot.lastIndexOf("."))));
    return chip;
  });
  if (dots.length > DOTS_SHOWN) elements.push(element("span", { class: "quiet" }, `and ${dots.length - DOTS_SHOWN} more`));
  return elements;
}

/**
 * @param {Row} row
 * @param {ColourOf} colourOf
 */
function rowElement(row, colourOf) {
  const title = row.at_ms === null ? null : new Date(row.at_ms).toLocaleString();
  return element("li", { class: row.role === "hidden" ? "hidden-value" : null, title },
    row.label ? element("span", { class: "label" }, row.label) : null,
    row.value ? element("span", { class: "value" }, row.value) : null,
    element("span", { class: "quiet" }, [row.role, row.origin].filter(Boolean).join(", ")),
    element("span", { class: "dots" }, ...dotElements(row.dots, colourOf)));
}

/**
 * Returns a node's own copy of a key, and the writes that it lacks.
 * @param {Copy} copy
 * @param {ColourOf} colourOf
 */
export function copyElements(copy, colourOf) {
  const hasConflict = copy.sections.some((section) => section.rows.some((row) => row.role !== ""));
  const elements = [element("p", { class: hasConflict ? "summary warn" : "summary" }, copy.summary)];
  for (const section of copy.sections) {
    if (section.title) elements.push(element("p", { class: "quiet" }, section.title));
    elements.push(element("ul", { class: "rows" }, ...section.rows.map((row) => rowElement(row, colourOf))));
    if (section.note) elements.push(element("p", { class: "quiet" }, section.note));
  }
  if (copy.lacks.length > 0) elements.push(element("p", { class: "warn dots" }, "lacks", ...dotElements(copy.lacks, colourOf)));
  if (copy.outdated.length > 0) {
    elements.push(element("p", { class: "warn dots" }, "replaced elsewhere:", ...dotElements(copy.outdated, colourOf)));
  }
  return elements;
}

/**
 * Returns a text that changes when the copies do, and not as a TTL runs down.
 * @param {Copy[]} copies
 */
export function fingerprint(copies) {
  return JSON.stringify(copies).replace(/expires in \d+ \w+/g, "expires");
}
