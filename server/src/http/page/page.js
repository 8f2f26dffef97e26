// The node's page: what /status, /merges, /kv and a few commands say. Texts of clients are only ever set as text.
"use strict";

const COLOURS = ["#2f7fd8", "#e08a1e", "#2e9e6b", "#c2478d", "#7a62d3", "#a8852a", "#1f9fb5", "#d2553f", "#6b8e23", "#8c6b5a"];
const MERGES_SHOWN = 100;
const STATUS_EVERY_MS = 2000;
const LATE_S = 2;
const ROWS_SHOWN = 500;
const PAGES_AT_ONCE = 50;
const SHOW_AGAIN_MS = 1000;
const SIBLINGS_SHOWN = 50;
/** What is said of each member, and what that means. */
const COLUMNS = [
  ["node", "", "name"], ["state", "as seen by this node"], ["keys", "keys that it stores"],
  ["partitions", "partitions that it stores"], ["coordinates", "partitions for which it is the coordinator"],
  ["bootstrapping", "partitions that it is still receiving"],
  ["behind", "events that this node has and it has not confirmed"],
  ["ahead", "events that it has and this node lacks, as of its last report"], ["client address", ""],
];

const by = (id) => document.getElementById(id);
const colour = (place) => COLOURS[place % COLOURS.length];

/** An element with attributes and children; a text is only ever a text. */
function element(name, attributes = {}, ...children) {
  const made = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (key.startsWith("on")) made.addEventListener(key.slice(2), value);
    else if (value !== false && value !== null && value !== undefined) made.setAttribute(key, value);
  }
  made.append(...children.filter((child) => child !== null && child !== undefined));
  return made;
}

/** Nobody is there. */
class Silence extends Error {}

/** What a node says; its own words if it refuses. */
async function ask(path, options) {
  const response = await fetch(path, options).catch(() => { throw new Silence("this node is not responding"); });
  const text = await response.text();
  const isJson = (response.headers.get("content-type") || "").includes("json");
  const body = isJson && text ? JSON.parse(text) : text;
  if (!response.ok && response.status !== 300) throw new Error(body && body.message ? body.message : `${response.status} ${text}`);
  return { body, response, text };
}

async function command(...words) {
  const { body } = await ask("command", {
    method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(words),
  });
  return body.reply;
}

/** A text of the data, or how its bytes are written. */
const shown = (value) => (value !== null && typeof value === "object" ? JSON.stringify(value) : String(value));

/** Says what is wrong; what a refresh has said, the next one takes back, and nothing else. */
let isOfRefresh = false;
function trouble(message, fromRefresh = false, isMild = false) {
  if (!message && fromRefresh && !isOfRefresh) return;
  isOfRefresh = fromRefresh;
  by("trouble").hidden = !message;
  by("trouble").classList.toggle("mild", isMild);
  by("trouble").textContent = message || "";
}

/** Puts other children in the place of an element's; who has chosen one by the keyboard stays there. */
function replace(parent, ...children) {
  const held = parent.contains(document.activeElement) ? document.activeElement.dataset.is : undefined;
  parent.replaceChildren(...children);
  if (held) parent.querySelector(`[data-is="${CSS.escape(held)}"]`)?.focus();
}

// The cluster

let before = null;

function figures(status) {
  const now = performance.now();
  const rate = before ? Math.max(0, (status.commands - before.commands) / ((now - before.at) / 1000)) : 0;
  before = { commands: status.commands, at: now };
  const all = [
    ["keys", status.keys === null ? "?" : status.keys.toLocaleString()], ["with conflicts", status.conflict_keys.toLocaleString()],
    ["commands/s", Math.round(rate).toLocaleString()],
    ["clients", status.clients], ["merges", status.merges.toLocaleString()], ["replicas", status.replicas],
    ["up", duration(status.uptime_s)], ["version", status.version],
  ];
  by("figures").replaceChildren(...all.map(([name, value]) =>
    element("div", {}, element("dt", {}, name), element("dd", {}, String(value)))));
}

function duration(seconds) {
  const parts = [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]];
  const [size, unit] = parts.find(([size]) => seconds >= size) || parts[3];
  return `${Math.floor(seconds / size)} ${unit}`;
}

/** The place of the first owner that answers, in this node's zone if requests are local. */
const coordinatorIn = (status) => (owners) => {
  const live = owners.filter((place) => status.members[place].alive);
  const zone = status.locality === "zone" && status.members.find((member) => member.name === status.node)?.zone;
  return live.find((place) => status.members[place].zone === zone) ?? live[0];
};

/** Outside a path per run of partitions with the same coordinator, inside each node's share of them. */
function ring(status) {
  const leads = status.owners.map(coordinatorIn(status));
  const count = leads.length;
  const point = (partition, radius) => {
    const angle = (partition / count) * 2 * Math.PI - Math.PI / 2;
    return `${(radius * Math.cos(angle)).toFixed(2)} ${(radius * Math.sin(angle)).toFixed(2)}`;
  };
  const paths = [];
  const arc = (from, to, place, [outer, inner]) => {
    // Half of a ring at most: of a whole one both ends are the same point.
    for (let end; from < to; from = end) {
      end = Math.min(to, from + count / 2);
      const path = document.createElementNS("http://www.w3.org/2000/svg", "path");
      path.setAttribute("d", `M ${point(from, outer)} A ${outer} ${outer} 0 0 1 ${point(end, outer)} L ${point(end, inner)} A ${inner} ${inner} 0 0 0 ${point(from, inner)} Z`);
      path.setAttribute("fill", place === undefined ? "currentColor" : colour(place));
      paths.push(path);
    }
  };
  for (let from = 0, to = 0; from < count; from = to) {
    while (to < count && leads[to] === leads[from]) to += 1;
    arc(from, to, leads[from], [100, 76]);
  }
  let from = 0;
  for (const place of [...status.members.keys(), undefined]) {
    const share = leads.filter((other) => other === place).length;
    arc(from, from + share, place, [70, 52]);
    from += share;
  }
  by("ring").replaceChildren(...paths);
  const caption = `${count.toLocaleString()} partitions coloured by coordinator, and each node's share`;
  if (!told) by("partition").textContent = caption;
  const tell = (event) => {
    const { left, top, width, height } = by("ring").getBoundingClientRect();
    const angle = Math.atan2(event.clientY - top - height / 2, event.clientX - left - width / 2) + Math.PI / 2;
    const partition = Math.floor(((angle / (2 * Math.PI) + 1) % 1) * count);
    const names = status.owners[partition].map((owner) => status.members[owner].name).join(", ") || "no node";
    told = true;
    by("partition").textContent = `partition ${partition}: stored on ${names}`;
  };
  by("ring").onpointermove = tell;
  by("ring").onpointerdown = tell;
  by("ring").onpointerleave = () => { told = false; by("partition").textContent = caption; };
}
/** Does the caption tell of the partition under the pointer? */
let told = false;

function members(status) {
  const counts = (lists, place) => lists.filter((list) => list.includes(place)).length;
  const coordinators = status.owners.map(coordinatorIn(status));
  const lacks = new Map(Array.isArray(status.entropy) ? status.entropy.map((entry) => [entry.node, entry]) : []);
  const cut = new Set(status.faults.cut);
  const ownSide = cut.has(status.node);
  const rows = status.members.map((member, place) => {
    const lack = lacks.get(member.name);
    const state = cut.has(member.name) ? ["warn", "cut off"] : member.alive ? ["good", "alive"] : ["bad", "unreachable"];
    const isHeard = member.alive && cut.has(member.name) === ownSide;
    const button = status.faults.allowed && !cut.has(member.name)
      ? element("button", { type: "button", "data-is": `cut ${member.name}`, onclick: () => fault("CUT", ...cut, member.name) }, "cut") : null;
    const number = (value) => [value ? "warn" : "quiet", value === undefined ? "-" : value.toLocaleString()];
    const cells = [
      ["name", mark(place), member.name + (member.name === status.node ? " (this node)" : "")],
      [state[0], element("span", {}, state[1], " ", button)],
      ["", member.keys === null ? "?" : member.keys.toLocaleString()],
      ["", String(counts(status.owners, place))],
      ["", String(coordinators.filter((other) => other === place).length)],
      number(counts(status.filling, place)),
      number(lack && lack["missing-there"]),
      // Whoever is not heard may have any number.
      isHeard || member.name === status.node ? number(lack && lack["missing-here"]) : ["quiet", "?"],
      ["quiet", member.client_address],
    ];
    return element("tr", {}, ...cells.map(([kind, ...what], at) => element("td", { class: kind, "data-label": COLUMNS[at][0] }, ...what)));
  });
  by("headings").replaceChildren(element("tr", {}, ...COLUMNS.map(([name, meaning]) => element("th", { title: meaning }, name))));
  replace(by("members"), ...rows);
  by("faults").hidden = !(status.faults.allowed && cut.size > 0);
  const others = status.members.map((member) => member.name).filter((name) => !cut.has(name));
  by("sides").textContent = `Netsplit: ${[...cut].join(", ")} | ${others.join(", ")}`;
  by("placement").textContent = status.layout && status.layout.placement ? `Placement: ${status.layout.placement}.` : "";
}

/** Shows a card for each zone, with the lag to it and a switch that cuts it off. */
function zones(status) {
  const all = status.zones ?? [];
  by("regions").hidden = all.length < 2;
  const card = ({ zone, nodes, reachable, "lag-seconds": seconds, "lag-bytes": bytes }) => {
    const isCut = nodes.every((name) => status.faults.cut.includes(name));
    const rest = status.faults.cut.filter((name) => !nodes.includes(name));
    const cut = isCut ? rest : [...rest, ...nodes];
    const toggle = element("input", {
      type: "checkbox", role: "switch", checked: !isCut, "data-is": `zone ${zone}`, "aria-label": `${zone} is connected`,
      onchange: () => (cut.length ? fault("CUT", ...cut) : fault("HEAL")),
    });
    const lag = nodes.includes(status.node) ? "this node's zone" : `lag ${Number(seconds).toFixed(2)} s, ${bytes.toLocaleString()} bytes`;
    const members = nodes.flatMap((name) => [mark(status.members.findIndex((member) => member.name === name)), `${name} `]);
    return element("li", {}, element("h3", {}, zone), element("p", {}, ...members),
      element("p", { class: reachable === nodes.length ? "good" : "bad" }, `${reachable} of ${nodes.length} reachable`),
      element("p", { class: seconds >= LATE_S ? "warn" : "quiet" }, lag),
      status.faults.allowed ? element("label", {}, toggle, " connected") : null);
  };
  replace(by("zones"), ...all.map(card));
  by("locality").textContent = `Locality: ${status.locality}. Lag counts the writes that this node holds and the zone has not confirmed.`;
}

/** A dot in a node's colour: styles come from scripts here, as the page's policy allows no others. */
function mark(place) {
  const made = element("span", { class: "dot" });
  made.style.background = colour(place);
  return made;
}

async function fault(...words) {
  try {
    await command("DOT.FAULT", ...words);
    await refresh();
  } catch (error) {
    trouble(error.message);
  }
}

async function refresh() {
  const wasStale = document.body.classList.contains("stale");
  try {
    const { body: status } = await ask("status");
    document.body.classList.remove("stale");
    by("node").textContent = `node ${status.node}`;
    document.title = `Dotted: ${status.node}`;
    figures(status);
    ring(status);
    members(status);
    zones(status);
    document.dispatchEvent(new CustomEvent("feeds", { detail: status.feeds }));
    document.dispatchEvent(new CustomEvent("devices", { detail: status }));
    const [verdict, why] = (status.health || "good").split(/: (.*)/s);
    trouble(why ? `Health, as seen by this node: ${why}` : "", true, verdict === "fair");
    if (wasStale) {
      look(false);
      if (chosen !== null) show(chosen, true);
    }
    await notice();
  } catch (error) {
    const isSilent = error instanceof Silence;
    document.body.classList.toggle("stale", isSilent);
    trouble(isSilent ? "This node is not responding. The data shown may be stale." : `Error from this node: ${error.message}`, true);
  }
}

// Keys

let cursor = "0";
let chosen = null;

/** Those with siblings are others now. */
let looksSoon = null;
function lookSoon() {
  looksSoon ??= setTimeout(() => { looksSoon = null; look(false); }, SHOW_AGAIN_MS);
}

let looks = 0;
async function look(more) {
  const turn = looks += 1;
  const from = more ? cursor : "0";
  let at = from;
  const parameters = new URLSearchParams({ matching: by("pattern").value || "*", count: "200" });
  if (by("conflicts").checked) parameters.set("conflicts", "true");
  if (!more) by("keys").replaceChildren(element("li", { class: "quiet" }, "Searching .."));
  try {
    const found = [];
    // A page has the keys among so many that match: perhaps none.
    for (let pages = 0; pages < PAGES_AT_ONCE && !found.length; pages += 1) {
      parameters.set("cursor", at);
      const { body } = await ask(`kv?${parameters}`);
      found.push(...body.keys);
      at = String(body.cursor);
      if (at === "0") break;
    }
    if (turn !== looks) return;
    cursor = at;
    found.sort((one, other) => (shown(one) < shown(other) ? -1 : 1));
    const rows = found.map((key) => element("li", {}, element("button", {
      type: "button", "data-key": shown(key), onclick: () => show(key),
    }, named(key))));
    if (!more) by("keys").replaceChildren();
    by("keys").querySelector(".quiet")?.remove();
    by("keys").append(...rows);
    // A user who may not list conflicts gets no marks.
    keysWithConflicts(parameters.get("matching"), from, at).then((marked) => {
      for (const { firstChild: button } of rows) button.classList.toggle("conflict", marked.has(button.dataset.key));
    }, () => {});
    const none = cursor === "0" ? "No keys." : "No keys so far.";
    if (!by("keys").children.length) by("keys").append(element("li", { class: "quiet" }, none));
    by("more").hidden = cursor === "0";
    const count = by("keys").querySelectorAll("button").length;
    by("count").textContent = count > 10 ? `${count.toLocaleString()} keys${cursor === "0" ? "" : " so far"}` : "";
  } catch (error) {
    by("keys").querySelector(".quiet")?.replaceChildren("Cannot list keys.");
    trouble(error.message);
  }
}

/** A key as people are told of it. */
const named = (key) => shown(key) || "(the empty key)";

/** Shows a key: one that somebody has just chosen, or one that stands in the address already. */
async function show(key, isNamed = false) {
  chosen = key;
  chosenDots = null;
  by("key").setAttribute("aria-busy", "true");
  by("key").dataset.shown = String(performance.now());
  const turn = by("key").dataset.shown;
  // A binary key has no place there.
  const address = typeof key === "string" ? `#${encodeURIComponent(key)}` : location.pathname + location.search;
  if (!isNamed) history.pushState(null, "", address);
  for (const button of by("keys").querySelectorAll("button")) {
    button.toggleAttribute("aria-current", button.dataset.key === shown(key));
  }
  const parts = [element("h3", { tabindex: "-1" }, named(key))];
  try {
    const explained = await command("DOT.EXPLAIN", key);
    parts.push(...(await contents(key)), ...owners(explained));
  } catch (error) {
    parts.push(element("p", { class: "bad" }, error.message));
  }
  if (by("key").dataset.shown !== turn) return;
  by("key").removeAttribute("aria-busy");
  by("key").replaceChildren(...parts);
  // There it stands below the list.
  if (!isNamed && matchMedia("(max-width: 46rem)").matches) by("key").scrollIntoView();
}

/** Shows a key again that has changed; what somebody is writing there stays, and is told so. */
let showsAgain = null;
function changed(key) {
  if (showsAgain !== null) return;
  showsAgain = setTimeout(() => {
    showsAgain = null;
    const field = by("key").querySelector("textarea");
    if (field && field.value !== field.dataset.was) {
      if (!by("key").querySelector(".changed")) by("key").prepend(element("p", { class: "warn changed" }, "The key has changed since it was loaded."));
    } else if (chosen === key) show(key, true);
  }, SHOW_AGAIN_MS);
}

/** What the chosen string was when it was shown: somebody may write it where nothing is merged. */
let chosenDots = null;
const dotsOf = ({ siblings }) => siblings.map(({ dot }) => dot).join(" ");
async function notice() {
  if (chosen === null || chosenDots === null) return;
  const [key, was] = [chosen, chosenDots];
  // It may be of another type by now.
  const now = await command("DOT.GET", key).then(dotsOf, () => null);
  if (now !== was && key === chosen && chosenDots === was) changed(key);
}

/** The key in the page's address. */
function showNamed() {
  if (location.hash.length < 2) return;
  try { show(decodeURIComponent(location.hash.slice(1)), true); } catch { trouble("The URL has an invalid key: write % as %25."); }
}

/** A cell's name; of one that is no text, the bytes that are no letters as redis-cli writes them. */
const spelled = (name) => (typeof name === "string" ? name
  : atob(name.base64).replace(/[^ -~]/g, (byte) => `\\x${byte.charCodeAt(0).toString(16).padStart(2, "0")}`));

/** Does something to the key, and shows what came of it. */
async function change(key, how) {
  try {
    await how();
    await show(key, true);
    by("key").querySelector("h3")?.focus();
    if (by("conflicts").checked) look(false);
  } catch (error) {
    by("key").prepend(element("p", { class: "bad" }, error.message));
  }
}

/** What the key is, how long it lives, and a button that ends it. */
async function life(key, type) {
  const left_ms = await command("PTTL", key);
  const told = `type ${type}${left_ms >= 0 ? `, expires in ${duration(Math.ceil(left_ms / 1000))}` : ""} `;
  const again = element("button", { type: "button", onclick: () => show(key, true) }, "reload");
  const choice = element("span", {});
  // A second click at the same place must not be the one that deletes.
  const ask = () => choice.replaceChildren(
    element("button", { type: "button", onclick: offer }, "cancel"), " ",
    element("button", { type: "button", onclick: () => change(key, () => command("DEL", key)) }, "delete permanently"));
  const offer = () => choice.replaceChildren(element("button", { type: "button", onclick: ask }, "delete"));
  offer();
  return element("p", { class: "quiet" }, told, choice, " ", again);
}

/** The one value of a string. */
function siblingOf(sibling) {
  return element("div", { class: "sibling" }, element("pre", {}, shown(sibling.value)),
    element("p", { class: "quiet" }, `dot ${sibling.dot}, by ${sibling.node} at ${new Date(sibling.at).toLocaleString()}`));
}

async function contents(key) {
  const type = await command("TYPE", key);
  const conflicts = await conflictsOf(key);
  by("keys").querySelector(`[data-key="${CSS.escape(shown(key))}"]`)?.classList.toggle("conflict", conflicts.length > 0);
  if (type === "none") return [element("p", { class: "quiet" }, "This key does not exist.")];
  const about = [await life(key, type), ...conflicts];
  if (conflicts.length && type !== "string") about.push(element("p", { class: "quiet" }, "Plain reads show:"));
  if (type === "ReJSON-RL") return [...about, ...await jsonDocument(key)];
  if (type !== "string") {
    const read = { hash: ["HGETALL"], set: ["SMEMBERS"], list: ["LRANGE", 0, -1], zset: ["ZRANGE", 0, -1, "WITHSCORES"],
      stream: ["XREVRANGE", "+", "-", "COUNT", ROWS_SHOWN] }[type];
    return [...about, cells(type, await command(read[0], key, ...read.slice(1)))];
  }
  const seen = await command("DOT.GET", key);
  if (key === chosen) chosenDots = dotsOf(seen);
  const areMany = seen.siblings.length > 1;
  const write = (value) => change(key, () => command("DOT.SET", key, seen.context || "-", value));
  const siblings = conflicts.length ? [] : seen.siblings.slice(0, SIBLINGS_SHOWN).map(siblingOf);
  const field = element("textarea", { "aria-label": "value", spellcheck: "false" });
  field.value = seen.siblings.map((sibling) => shown(sibling.value)).join("\n");
  field.dataset.was = field.value;
  // A field of text would change other bytes, and ends of lines, that nobody has touched.
  const isText = seen.siblings.every((sibling) => typeof sibling.value === "string");
  const untouched = () => !areMany && seen.siblings.length && field.value === field.dataset.was;
  const save = element("button", { type: "button", onclick: () => write(untouched() ? seen.siblings[0].value : field.value) },
    areMany ? "replace all siblings" : "write");
  const edit = isText ? [field, save] : [element("p", { class: "quiet" }, "The value is binary. Edit it with another client.")];
  return [...about, ...siblings, ...edit];
}

/** A document's value. */
async function jsonDocument(key) {
  const { fields } = await command("DOT.GET", key);
  const text = await command("JSON.GET", key, "INDENT", "  ", "NEWLINE", "\n", "SPACE", " ");
  const typed = fields ? [element("p", { class: "quiet" }, "This document holds a type of an app. Only its devices can edit it.")] : [];
  return [...typed, element("div", { class: "scrolls" }, element("pre", {}, shown(text)))];
}

/** Hashes, sets, sorted sets, lists and streams (the latest first) as tables. */
function cells(type, value) {
  const rows = type === "hash" && !Array.isArray(value) ? Object.entries(value)
    : type === "list" ? value.map((item, index) => [index, item]) : type === "set" ? value.map((item) => [item])
    : type === "stream" ? value.map(([id, fields]) => [id, ...fields]) : value;
  const body = rows.slice(0, ROWS_SHOWN).map((row) =>
    element("tr", {}, ...row.map((cell) => element("td", {}, element("pre", {}, shown(cell))))));
  const rest = rows.length > ROWS_SHOWN ? element("p", { class: "quiet" }, `and ${rows.length - ROWS_SHOWN} more`) : null;
  return element("div", { class: "scrolls" }, element("table", {}, element("tbody", {}, ...body)), rest);
}

/** Where each owner stands, as DOT.EXPLAIN says it. */
function owners({ slot, partition, owners: all, ...rest }) {
  const order = rest["preference-list"] || [];
  const told = element("p", { class: "quiet" }, `slot ${slot}, partition ${partition}, preference list ${order.join(", ")}`);
  const cells = (list) => list.map(({ cell, dots }) => `${spelled(cell)}: ${dots.join(" ")}`).join("\n");
  const rows = all.map((owner) => ({
    ...owner, reachable: owner.reachable ? "yes" : "no", cells: Array.isArray(owner.cells) ? cells(owner.cells) : owner.cells,
  }));
  return [element("h3", {}, "owners"), told, table(rows)];
}

/** Objects as rows, under the names of which any of them says something. */
function table(rows) {
  const says = (value) => value !== null && value !== "" && !(Array.isArray(value) && value.length === 0);
  const names = [...new Set(rows.flatMap((row) => Object.keys(row).filter((name) => says(row[name]))))];
  const title = (name) => name.replaceAll("-", " ");
  const cell = (row, name) => element("td", { "data-label": title(name) }, element("pre", {}, row[name] === undefined ? "" : shown(row[name])));
  return element("div", { class: "scrolls" }, element("table", { class: "cards" },
    element("thead", {}, element("tr", {}, ...names.map((name) => element("th", {}, title(name))))),
    element("tbody", {}, ...rows.map((row) => element("tr", {}, ...names.map((name) => cell(row, name)))))));
}

// Merges

function follow() {
  const merges = new EventSource("merges");
  merges.onerror = () => {
    const isOver = merges.readyState === EventSource.CLOSED;
    if (isOver) by("merges").querySelector(".quiet")?.replaceChildren("Cannot stream merges: this user lacks permission, or too many streams are open.");
  };
  merges.onmessage = (message) => {
    let merge;
    try { merge = JSON.parse(message.data); } catch { return; } // anybody may publish there
    if (!merge || !Array.isArray(merge.in) || !Array.isArray(merge.out) || !Array.isArray(merge.siblings)) return;
    const list = by("merges");
    list.querySelector(".quiet")?.remove();
    const part = merge.field ?? merge.member;
    const [was, is] = merge.siblings;
    const text = `${new Date().toLocaleTimeString()}  ${merge.key}${part === undefined ? "" : ` / ${part}`}  (${merge.type}) `
      + `from ${merge.from}: ${merge.in.length} added, ${merge.out.length} removed, siblings ${was} → ${is}`;
    list.prepend(element("li", { class: is > 1 ? "warn" : "" }, text));
    while (list.children.length > MERGES_SHOWN) list.lastChild.remove();
    if (merge.key === chosen) changed(chosen);
    if (was !== is && by("conflicts").checked) lookSoon();
  };
}

by("search").addEventListener("submit", (event) => { event.preventDefault(); look(false); });
by("conflicts").addEventListener("change", () => look(false));
by("more").addEventListener("click", () => look(true));
by("heal").addEventListener("click", () => fault("HEAL"));
refresh();
look(false).then(showNamed);
window.addEventListener("hashchange", showNamed);
follow();
setInterval(() => { if (!document.hidden) refresh(); }, STATUS_EVERY_MS);
