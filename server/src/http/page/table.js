// @ts-check
// Shows objects as the rows of a table.
import { element, shown } from "./dom.js";

/** @param {unknown} value */
const isEmpty = (value) => value === null || value === "" || (Array.isArray(value) && value.length === 0);
/** @param {string} name */
const title = (name) => name.replaceAll("-", " ");

/**
 * A column that is empty in all rows is left out.
 * @param {Record<string, unknown>[]} rows
 */
export function table(rows) {
  const names = [...new Set(rows.flatMap((row) => Object.keys(row).filter((name) => !isEmpty(row[name]))))];
  const body = rows.map((row) => element("tr", {}, ...names.map((name) =>
    element("td", { "data-label": title(name) }, element("pre", {}, row[name] === undefined ? "" : shown(row[name]))))));
  return element("div", { class: "scrolls" }, element("table", { class: "cards" },
    element("thead", {}, element("tr", {}, ...names.map((name) => element("th", {}, title(name))))),
    element("tbody", {}, ...body)));
}
