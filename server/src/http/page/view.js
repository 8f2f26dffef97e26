// @ts-check
// One key on the page. Its parts stay in place while it is read again, so the focus, a draft and an open question survive.
import { confirmedButton, settleActions } from "./actions.js";
import { command } from "./api.js";
import { colourOf } from "./colours.js";
import { Conflicts } from "./conflicts.js";
import { collectionElements, siblingElement } from "./contents.js";
import { fingerprint } from "./description.js";
import { duration, element, messageOf, replace } from "./dom.js";
import { Editor } from "./editor.js";
import { KeyHistory } from "./history.js";
import { named } from "./keys.js";
import { clockElements, copiesElement, readCopies, readSummary } from "./owners.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {(write: () => Promise<unknown>) => Promise<void>} Change Runs a write, and shows what came of it. */
/** @typedef {{summary?: string, ttlMs?: number, parts: HTMLElement[], reading?: import("./contents.js").Reading}} Value */

/** @param {unknown} error */
const problemElement = (error) => element("p", { class: "bad" }, messageOf(error));

export class KeyView {
  #onChange;
  #title;
  #problem = element("p", { class: "bad", role: "alert", tabindex: "-1", hidden: true });
  #summary = element("p", { class: "summary" });
  #ttl = element("span");
  #controls;
  #value = element("div");
  #copies = element("div");
  #clocks = element("div");
  #conflicts;
  #history;
  /** The numbers of the latest read that has begun, and of the latest that must not show any more. */
  #begun = 0;
  #outdated = 0;
  /** The fingerprint of the copies that show. @type {string | null} */
  #fingerprint = null;

  /**
   * @param {Bytes} key
   * @param {() => unknown} onChange
   */
  constructor(key, onChange) {
    /** @type {Change} */
    const change = (write) => this.#change(write);
    const reload = () => this.reload();
    this.key = key;
    this.editor = new Editor(key, change);
    this.#onChange = onChange;
    this.#conflicts = new Conflicts(key, change, reload);
    this.#history = new KeyHistory(key, change, reload);
    this.#title = element("h3", { tabindex: "-1" }, named(key));
    this.#controls = element("p", { class: "quiet" }, this.#ttl, confirmedButton("delete", () => change(() => command("DEL", key))),
      " ", element("button", { type: "button", onclick: reload }, "reload"));
    this.element = element("div", {}, this.#title, this.#problem, this.#summary, this.#controls, this.#value, this.editor.element,
      this.#history.element, element("h3", {}, "At each owner"), this.#copies,
      element("details", {}, element("summary", {}, "Clocks and stored cells"), this.#clocks));
  }

  async reload() {
    const read = (this.#begun += 1);
    // They are read first, so that a later write differs from them.
    const copies = await readCopies(this.key);
    const [value, history, clocks] = await Promise.all([
      this.#readValue().catch((error) => /** @type {Value} */ ({ parts: [problemElement(error)] })),
      this.#history.read(),
      clockElements(this.key).catch((error) => [problemElement(error)]),
    ]);
    if (read <= this.#outdated) return;
    this.#outdated = read;
    this.#fingerprint = fingerprint(copies);
    const { summary = "", ttlMs = -1, parts, reading = null } = value;
    this.#summary.textContent = summary;
    this.#ttl.textContent = ttlMs >= 0 ? `expires in ${duration(Math.ceil(ttlMs / 1000))} ` : "";
    this.#controls.hidden = summary === "";
    for (const part of parts) settleActions(part);
    replace(this.#value, ...parts);
    this.editor.update(reading);
    this.#history.update(history);
    replace(this.#copies, copiesElement(copies, colourOf));
    replace(this.#clocks, ...clocks);
  }

  /** Returns whether any owner has another copy than the one that shows. */
  async hasChanged() {
    return this.#fingerprint !== null && fingerprint(await readCopies(this.key)) !== this.#fingerprint;
  }

  /** @returns {Promise<Value>} */
  async #readValue() {
    const { key } = this;
    const type = await command("TYPE", key);
    if (type === "none") return { parts: [element("p", { class: "quiet" }, "This key does not exist.")] };
    // A write replaces what its context has seen, so the context must not be newer than the siblings that show.
    /** @type {Value["reading"]} */
    const reading = type === "string" ? await command("DOT.GET", key) : undefined;
    const parts = await this.#conflicts.read();
    const summary = (await readSummary(key) ?? type).replace(/; expires in .*/, "");
    if (!reading) {
      if (parts.length > 0) parts.push(element("p", { class: "quiet" }, "Plain reads show:"));
      parts.push(...await collectionElements(key, type));
    } else if (parts.length === 0) {
      parts.push(...reading.siblings.map((sibling) => siblingElement(sibling, summary)));
    }
    return { summary, ttlMs: await command("PTTL", key), parts, reading };
  }

  /** @param {() => Promise<unknown>} write */
  async #change(write) {
    this.#problem.hidden = true;
    try {
      await write();
    } catch (error) {
      this.#problem.textContent = `The change has failed: ${messageOf(error)}`;
      this.#problem.hidden = false;
      // The button may be far below. The focus scrolls the message into view.
      this.#problem.focus();
      return;
    }
    this.#outdated = this.#begun;
    this.#title.focus({ preventScroll: true });
    this.#onChange();
    await this.reload();
  }
}
