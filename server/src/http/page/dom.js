// @ts-check
// Builds elements. Users' data is only ever set as text.

/** @typedef {Node | string | null | undefined} Child */
/** @typedef {Record<string, string | boolean | null | undefined | ((event: Event) => unknown)>} Attributes */

/** A browser takes seconds to lay out megabytes of text. */
const CHARS_SHOWN = 100_000;

/** @param {string} id */
export function by(id) {
  const found = document.getElementById(id);
  if (!found) throw new Error(`the page has no element ${id}`);
  return found;
}

/**
 * An attribute such as `onclick` adds a listener. One that is `false` or absent is left out.
 * @param {string} name
 * @param {Attributes} attributes
 * @param {...Child} children
 */
export function element(name, attributes = {}, ...children) {
  const made = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (typeof value === "function") made.addEventListener(key.slice(2), value);
    else if (value !== false && value !== null && value !== undefined) made.setAttribute(key, String(value));
  }
  made.append(...children.filter((child) => child !== null && child !== undefined));
  return made;
}

/**
 * Replaces an element's children. The keyboard's focus stays on the child with the same `data-is`.
 * @param {HTMLElement} parent
 * @param {...(Node | string)} children
 */
export function replace(parent, ...children) {
  const focused = document.activeElement;
  const name = focused instanceof HTMLElement && parent.contains(focused) ? focused.dataset.is : undefined;
  parent.replaceChildren(...children);
  const successor = name ? parent.querySelector(`[data-is="${CSS.escape(name)}"]`) : null;
  if (successor instanceof HTMLElement) successor.focus({ preventScroll: true });
}

/**
 * Returns a value as text. The node sends bytes that are not UTF-8 as an object.
 * @param {unknown} value
 */
export function shown(value) {
  return value !== null && typeof value === "object" ? JSON.stringify(value) : String(value);
}

/** @param {unknown} value */
export function valueElement(value) {
  const text = shown(value);
  const rest = text.length - CHARS_SHOWN;
  const note = rest > 0 ? element("span", { class: "quiet" }, ` and ${rest.toLocaleString()} more characters`) : null;
  return element("pre", {}, text.slice(0, CHARS_SHOWN), note);
}

/** @param {number} seconds */
export function duration(seconds) {
  for (const [unit, size] of Object.entries({ d: 86400, h: 3600, min: 60 })) {
    if (seconds >= size) return `${Math.floor(seconds / size)} ${unit}`;
  }
  return `${Math.floor(seconds)} s`;
}

/** @param {unknown} error */
export function messageOf(error) {
  return error instanceof Error ? error.message : String(error);
}
