// @ts-check
// The field in which a string is edited. It outlives refreshes, and none of them replaces what the user has typed.
import { actionButton } from "./actions.js";
import { ask, command } from "./api.js";
import { parse, percentEncoded, spell, spellingOf } from "./bytes.js";
import { element } from "./dom.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {import("./contents.js").Reading} Reading */

/** `/command` takes 4 MiB of JSON. `/kv` takes any value, but some keys, such as `..`, are no paths. */
const MAX_COMMAND_BYTES = 2 << 20;
const HINTS = {
  plain: "",
  crlf: "Lines end in CRLF.",
  escaped: "The value is binary or mixes line ends. Write a byte as \\xNN, a CR as \\r and a backslash as \\\\.",
};

/** @param {Reading | null} reading */
const dotsOf = (reading) => reading?.siblings.map((sibling) => sibling.dot).join();

export class Editor {
  #key;
  #field = /** @type {HTMLTextAreaElement} */ (element("textarea", { "aria-label": "value", "spellcheck": "false" }));
  #hint = element("span", { class: "quiet" });
  #save;
  #notice = element("p", { class: "warn changed", hidden: true },
    "The key has changed since you began to edit. A write keeps that change as a sibling. ",
    element("button", { type: "button", onclick: () => this.#discard() }, "discard my edit"));
  /** What the text in the field started from. A write replaces only that. @type {Reading | null} */
  #base = null;
  /** @type {Reading | null} */
  #latest = null;
  #baseText = "";
  /** @type {import("./bytes.js").Spelling} */
  #spelling = "plain";

  /**
   * @param {Bytes} key
   * @param {import("./view.js").Change} change
   */
  constructor(key, change) {
    this.#key = key;
    this.#save = actionButton("write", "write", () => change(() => this.#write()));
    this.element = element("div", { hidden: true }, this.#field, this.#save, " ", this.#hint, this.#notice);
  }

  get hasDraft() {
    return this.#field.value !== this.#baseText;
  }

  /** @param {Reading | null} reading `null` if the key is no string. */
  update(reading) {
    this.#latest = reading;
    if (this.hasDraft) this.#notice.hidden = dotsOf(reading) === dotsOf(this.#base);
    else this.#load();
  }

  #load() {
    this.#base = this.#latest;
    const values = this.#base?.siblings.map((sibling) => sibling.value) ?? [];
    this.#spelling = spellingOf(values);
    this.#baseText = values.map((value) => spell(value, this.#spelling)).join("\n");
    if (this.#field.value !== this.#baseText) this.#field.value = this.#baseText;
    this.#field.readOnly = false;
    this.#hint.textContent = HINTS[this.#spelling];
    this.#save.textContent = values.length > 1 ? "replace all siblings" : "write";
    this.#notice.hidden = true;
    this.element.hidden = this.#base === null;
  }

  #discard() {
    this.#load();
    this.#field.focus();
  }

  async #write() {
    const bytes = parse(this.#field.value, this.#spelling);
    const context = this.#base?.context || "-";
    // Until the key is read again, a further edit would have an outdated context.
    this.#field.readOnly = true;
    try {
      if (bytes.length <= MAX_COMMAND_BYTES) {
        await command("DOT.SET", this.#key, context, { base64: btoa(bytes) });
      } else {
        const body = new Uint8Array(bytes.length).map((_, at) => bytes.charCodeAt(at));
        await ask(`kv/${percentEncoded(this.#key)}`, { method: "PUT", headers: { "x-dotted-context": context }, body });
      }
    } catch (error) {
      this.#field.readOnly = false;
      throw error;
    }
    this.#baseText = this.#field.value;
  }
}
