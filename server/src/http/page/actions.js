// @ts-check
// Buttons that change data. After a change another one may stand in the same place, and a double click must not reach it.
import { element, replace } from "./dom.js";

/** The buttons stay disabled for so long after the outcome of a change has appeared. */
const PAUSE_MS = 500;

let isLocked = false;

/** @param {boolean} locked */
function setLocked(locked) {
  isLocked = locked;
  for (const button of document.querySelectorAll("button.action")) button.toggleAttribute("disabled", locked);
}

/**
 * Updates the buttons that were made a while before they entered the page.
 * @param {HTMLElement} parent
 */
export function settleActions(parent) {
  for (const button of parent.querySelectorAll("button.action")) button.toggleAttribute("disabled", isLocked);
}

/**
 * @param {string} label
 * @param {string} name Identifies the button across refreshes.
 * @param {() => Promise<unknown>} action
 */
export function actionButton(label, name, action) {
  /** @param {Event} event */
  const onclick = async (event) => {
    const isRepeated = event instanceof MouseEvent && event.detail > 1;
    if (isLocked || isRepeated) return;
    setLocked(true);
    try {
      await action();
    } finally {
      setTimeout(() => setLocked(false), PAUSE_MS);
    }
  };
  return element("button", { "type": "button", "class": "action", "data-is": name, "disabled": isLocked, onclick }, label);
}

/**
 * Returns a button that asks before it acts. "cancel" takes its place, so a second click there is harmless.
 * @param {string} label
 * @param {() => Promise<unknown>} action
 */
export function confirmedButton(label, action) {
  const choice = element("span");
  const offer = () => replace(choice, element("button", { "type": "button", "data-is": label, "onclick": ask }, label));
  const ask = () => replace(choice,
    element("button", { "type": "button", "data-is": label, "onclick": offer }, "cancel"), " ",
    actionButton(`${label} permanently`, `${label} permanently`, () => action().finally(offer)));
  offer();
  return choice;
}
