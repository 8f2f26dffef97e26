// @ts-check
// The page of `dotted demo`: each node's own copy in a column, and buttons that play a netsplit.
import { ask, post } from "./api.js";
import { copyElements, fingerprint } from "./description.js";
import { by, element, messageOf, replace } from "./dom.js";

/** @typedef {import("./description.js").Copy} Copy */
/** @typedef {{name: string, port: number, page: string}} Address */

const COLOURS = ["#2f7fd8", "#e08a1e", "#2e9e6b"];
const POLL_MS = 400;
const STORY_KEYS = ["cart", "hits", "tags"];
/** So many other keys show at first, and so many more on each request. */
const BATCH_KEYS = 24;
const LOG_LINES = 50;
/** What the buttons of each node write: a string, an increment and a member. */
const WRITES = [["milk", "1", "red"], ["bread", "5", "green"], ["eggs", "20", "blue"]];

/** @type {Address[]} */
const addresses = await ask("nodes");
let otherKeysShown = BATCH_KEYS;
let isStartingOver = false;

/** @param {string} name */
function colourOf(name) {
  return COLOURS[addresses.findIndex((address) => address.name === name)] ?? "gray";
}

class Column {
  /** The names of the nodes that are cut off, as this one knows them. @type {string[]} */
  cut = [];
  /** The other keys that it has found. @type {string[]} */
  otherKeys = [];
  hasFurtherKeys = false;
  /** @type {Map<string, Copy>} */
  copies = new Map();
  isUp = false;
  #state = element("span", { class: "state" });
  #keys = element("div");
  #cutButton = /** @type {HTMLButtonElement} */ (element("button", { type: "button", onclick: () => this.#cutOff() }, "Cut off"));
  /** The last card of each key, with the fingerprint of what it shows. @type {Map<string, {state: string, card: HTMLElement}>} */
  #cards = new Map();

  /**
   * @param {Address} address
   * @param {number} index
   */
  constructor(address, index) {
    this.address = address;
    const [value, amount, member] = WRITES[index];
    const lock = ["SET", "lock", address.name, "NX", "EX", "9"];
    const buttons = [["SET", "cart", value], ["INCRBY", "hits", amount], ["SADD", "tags", member], lock].map((words) =>
      element("button", { type: "button", class: "command", onclick: () => this.#play(...words) }, words.join(" ")));
    this.element = element("section", { "class": "column", "data-node": address.name },
      element("h2", {}, element("a", { href: address.page }, `node ${address.name}`), this.#state, this.#cutButton),
      element("p", { class: "buttons" }, ...buttons),
      this.#keys);
    this.element.style.setProperty("--node", colourOf(address.name));
  }

  /**
   * Returns the replies. An error is an object with its message.
   * @param {string[][]} commands
   * @returns {Promise<any[]>}
   */
  send(commands) {
    return post(`nodes/${this.address.name}`, commands);
  }

  /**
   * Executes a command for the user, and logs it as redis-cli would take it.
   * @param {...string} words
   */
  async run(...words) {
    const outcome = element("span", { class: "quiet" });
    const log = by("log");
    log.querySelector("li.quiet")?.remove();
    log.prepend(element("li", {}, element("code", {}, `redis-cli -p ${this.address.port} ${words.join(" ")}`), " ", outcome));
    while (log.children.length > LOG_LINES) log.lastChild?.remove();
    const [reply] = await this.send([words]).catch((error) => [{ error: messageOf(error) }]);
    outcome.textContent = reply?.error ?? (Array.isArray(reply) ? "done" : String(reply ?? "(nil)"));
    if (reply?.error) outcome.className = "bad";
  }

  /**
   * A new move ends a start over that is still waiting, which would otherwise take it back.
   * @param {...string} words
   */
  #play(...words) {
    isStartingOver = false;
    return this.run(...words);
  }

  #cutOff() {
    return this.#play("DOT.FAULT", "CUT", this.address.name);
  }

  async #scan() {
    const keys = [];
    let cursor = "0";
    do {
      const [page] = await this.send([["DOT.WITH", "R", "1", "TIMEOUT", "300", "SCAN", cursor, "COUNT", "100"]]);
      // A scan fails for a moment after a cut.
      if (page.error) return;
      keys.push(...page[1].filter((/** @type {string} */ key) => !STORY_KEYS.includes(key)));
      cursor = page[0];
    } while (cursor !== "0" && keys.length <= otherKeysShown);
    this.otherKeys = keys.filter((key) => typeof key === "string");
    this.hasFurtherKeys = keys.length > otherKeysShown;
  }

  async poll() {
    try {
      const keys = shownKeys();
      const [faults, ...copies] = await this.send([["DOT.FAULT", "LIST"], ...keys.map((key) => ["DOT.SHOW", key, "LOCAL", "JSON"])]);
      const refusal = [faults, ...copies].find((reply) => reply.error);
      if (refusal) throw new Error(refusal.error);
      this.cut = faults[1];
      this.copies = new Map(keys.map((key, at) => [key, JSON.parse(copies[at])[0]]));
      this.isUp = true;
      this.#render();
      await this.#scan();
    } catch (error) {
      this.isUp = false;
      this.#state.textContent = "not responding";
      this.#state.title = messageOf(error);
      this.#cutButton.disabled = true;
    }
    this.element.classList.toggle("down", !this.isUp);
    by("more").hidden = otherKeys().length <= otherKeysShown && !columns.some((column) => column.hasFurtherKeys);
    showStep();
    setTimeout(() => this.poll(), document.hidden ? 5 * POLL_MS : POLL_MS);
  }

  #render() {
    const isCut = this.cut.includes(this.address.name);
    this.element.classList.toggle("cut", isCut);
    this.#state.textContent = isCut ? "cut off" : `port ${this.address.port}`;
    this.#cutButton.disabled = cutNodes().length > 0;
    const cards = [...this.copies].map(([key, copy]) => this.#cardOf(key, copy));
    const isUnchanged = cards.length === this.#keys.children.length && cards.every((card, at) => card === this.#keys.children[at]);
    if (!isUnchanged) replace(this.#keys, ...cards);
  }

  /**
   * @param {string} key
   * @param {Copy} copy
   */
  #cardOf(key, copy) {
    // The numbers of siblings are those of `DOT.RESOLVE` only if all nodes have the same.
    const mayResolve = key === "cart" && copy.summary.includes(" siblings") && haveConverged();
    const state = `${mayResolve} ${copy.summary} ${fingerprint([copy])}`;
    const last = this.#cards.get(key);
    if (last?.state === state) return last.card;
    const rows = mayResolve ? copy.sections[0].rows : [];
    const buttons = rows.map((row) => element("button", {
      "type": "button",
      "data-is": `keep ${row.label}`,
      "onclick": () => this.run("DOT.RESOLVE", key, "PICK", row.label),
    }, `Keep ${row.value}`));
    const card = element("div", { "class": "key", "data-key": key }, element("h3", {}, key), ...copyElements(copy, colourOf),
      buttons.length > 0 ? element("p", { class: "buttons" }, ...buttons) : null);
    if (last) card.animate({ backgroundColor: ["#e5b05355", "transparent"] }, 1200);
    this.#cards.set(key, { state, card });
    return card;
  }
}

const columns = addresses.map((address, index) => new Column(address, index));

/** All columns show the same keys, so that one sees which node lacks one. */
function shownKeys() {
  return [...STORY_KEYS, ...otherKeys().slice(0, otherKeysShown)];
}

function otherKeys() {
  return [...new Set(columns.flatMap((column) => column.otherKeys))].sort();
}

/** A node that has restarted knows of no cut, while the others keep it. So all are asked. */
function cutNodes() {
  return [...new Set(columns.flatMap((column) => (column.isUp ? column.cut : [])))];
}

/** Returns whether all nodes that respond have the same copies of the keys that the buttons write. */
function haveConverged() {
  const responding = columns.filter((column) => column.isUp);
  const states = responding.map((column) => JSON.stringify(STORY_KEYS.map((key) => column.copies.get(key)?.sections)));
  return states.every((state) => state === states[0]);
}

/** Tells the user what has happened, and what to do next. */
function showStep() {
  const cut = cutNodes();
  const down = columns.filter((column) => !column.isUp).map((column) => column.address.name);
  let step = "1. Cut a node off.";
  if (down.length === columns.length) {
    step = "The demo is not responding. Start it again with dotted demo.";
  } else if (down.length > 0) {
    step = `Node ${down.join(", ")} is not responding. The demo restarts a node that has exited.`;
    if (isStartingOver) step += " The start over waits for it.";
  } else if (isStartingOver) {
    step = "Starting over: the sides merge, and then the keys are deleted.";
  } else if (cut.length > 0) {
    step = haveConverged()
      ? `2. Node ${cut.join(", ")} is cut off, and both sides still take writes. Write the same keys on both. Only the majority grants the lock.`
      : "3. The sides differ now. Write more on each, and then heal the netsplit.";
  } else if (!haveConverged()) {
    step = "The nodes exchange the writes that each lacks.";
  } else if (columns[0].copies.get("cart")?.summary.includes(" siblings")) {
    step = "4. Merged: increments add up, and a set has all additions. A string keeps its values as siblings until you choose.";
  }
  if (by("step").textContent !== step) by("step").textContent = step;
  /** @type {HTMLButtonElement} */ (by("heal")).disabled = cut.length === 0;
}

/** A node tells all that it can reach. One that it has missed still has a cut, and gets the command itself. */
async function heal() {
  for (const column of columns.filter((column) => column.isUp)) {
    const [faults] = await column.send([["DOT.FAULT", "LIST"]]).catch(() => []);
    if (faults?.[1]?.length > 0) await column.run("DOT.FAULT", "HEAL");
  }
}

/** Returns whether no node has a cut or a key of the buttons. If one has, takes a step towards that. */
async function tryToStartOver() {
  const keys = [...STORY_KEYS, "lock"];
  await heal();
  // A removal takes only the writes that its node has seen, so a read of all three comes first. It fails until they are in contact.
  const readAll = ["DOT.WITH", "R", "3", "PR", "3", "MONOTONIC", "EXISTS", ...keys];
  const [existing] = await columns[0].send([readAll]).catch(() => []);
  if (existing > 0 && isStartingOver) await columns[0].run("DEL", ...keys);
  return existing === 0;
}

async function startOver() {
  const button = /** @type {HTMLButtonElement} */ (by("reset"));
  button.disabled = true;
  isStartingOver = true;
  showStep();
  while (isStartingOver && !await tryToStartOver()) await new Promise((resume) => setTimeout(resume, POLL_MS));
  isStartingOver = false;
  button.disabled = false;
}

by("columns").append(...columns.map((column) => column.element));
by("heal").addEventListener("click", heal);
by("reset").addEventListener("click", startOver);
by("more").querySelector("button")?.addEventListener("click", () => { otherKeysShown += BATCH_KEYS; });
for (const column of columns) column.poll();
