// @ts-check
// The panel of the chosen key: which key it shows, and when that is read again.
import { settleActions } from "./actions.js";
import { by, shown } from "./dom.js";
import { KeyView } from "./view.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */

/** The changes of so long are shown at once. */
const RELOAD_DELAY_MS = 1000;

export class KeyPanel {
  #list;
  /** @type {KeyView | null} */
  #view = null;
  /** The keys that the user has left in the middle of an edit. @type {Map<string, KeyView>} */
  #drafts = new Map();
  #isReloadDue = false;
  #isChecking = false;

  /** @param {import("./keys.js").KeyList} list */
  constructor(list) {
    this.#list = list;
  }

  /**
   * Shows a key that the user has chosen, and puts it in the address.
   * @param {Bytes} key
   */
  async choose(key) {
    // A binary key has no place there.
    history.pushState(null, "", typeof key === "string" ? `#${encodeURIComponent(key)}` : location.pathname + location.search);
    await this.show(key);
    // On a phone the panel stands above the list.
    if (matchMedia("(max-width: 46rem)").matches) by("key").scrollIntoView();
  }

  /** @param {Bytes} key */
  async show(key) {
    const view = this.#viewOf(key);
    this.#view = view;
    this.#list.markChosen(key);
    document.body.classList.add("has-key");
    by("key").setAttribute("aria-busy", "true");
    await view.reload();
    if (view !== this.#view) return;
    by("key").removeAttribute("aria-busy");
    settleActions(view.element);
    if (!view.element.isConnected) by("key").replaceChildren(view.element);
  }

  /**
   * Reads the key again soon, if it is the chosen one.
   * @param {Bytes} key
   */
  noteChange(key) {
    if (!this.#view || shown(key) !== shown(this.#view.key) || this.#isReloadDue) return;
    this.#isReloadDue = true;
    setTimeout(() => {
      this.#isReloadDue = false;
      this.reload();
    }, RELOAD_DELAY_MS);
  }

  reload() {
    return this.#view?.reload();
  }

  /** Looks for a change of the chosen key, unless the last look is still under way. */
  async follow() {
    const view = this.#view;
    if (!view || this.#isChecking) return;
    this.#isChecking = true;
    if (await view.hasChanged()) await view.reload();
    this.#isChecking = false;
  }

  /** @param {Bytes} key */
  #viewOf(key) {
    const name = JSON.stringify(key);
    if (this.#view) {
      const current = JSON.stringify(this.#view.key);
      if (current === name) return this.#view;
      if (this.#view.editor.hasDraft) this.#drafts.set(current, this.#view);
      else this.#drafts.delete(current);
    }
    return this.#drafts.get(name) ?? new KeyView(key, () => this.#list.reload());
  }
}
