// The node's page: what /status, /merges, /kv and a few commands say. Texts of clients are only ever set as text.
import { Silence, ask, command } from "./api.js";
import "./changes.js";
import { conflictsOf } from "./conflicts.js";
import { dotElements, fingerprint } from "./description.js";
import "./devices.js";
import { by, element, replace, shown } from "./dom.js";
import { healthOf } from "./health.js";
import { KeyList, named } from "./keys.js";
import { copiesElement, readCopies, readSummary } from "./owners.js";

export { SIBLINGS_SHOWN, change, changed, chosen, colourOf, show, table };

const COLOURS = ["#2f7fd8", "#e08a1e", "#2e9e6b", "#c2478d", "#7a62d3", "#a8852a", "#1f9fb5", "#d2553f", "#6b8e23", "#8c6b5a"];
const MERGES_SHOWN = 100;
const STATUS_EVERY_MS = 2000;
const LATE_S = 2;
const ROWS_SHOWN = 500;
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

const colour = (place) => COLOURS[place % COLOURS.length];
let memberNames = [];
const colourOf = (name) => colour(memberNames.indexOf(name)) ?? "gray";

/** Says what is wrong; what a refresh has said, the next one takes back, and nothing else. */
let isOfRefresh = true;
function trouble(message, fromRefresh = false, level = "bad") {
  if (level === "good" && !isOfRefresh) return;
  isOfRefresh = fromRefresh;
  by("trouble").className = level;
  if (by("trouble").textContent !== message) by("trouble").textContent = message;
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
      ["", member.keys === null || !member.alive ? "?" : member.keys.toLocaleString()],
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
    const status = await ask("status");
    memberNames = status.members.map((member) => member.name);
    document.body.classList.remove("stale");
    by("node").textContent = `node ${status.node}`;
    document.title = `Dotted: ${status.node}`;
    figures(status);
    ring(status);
    members(status);
    zones(status);
    document.dispatchEvent(new CustomEvent("feeds", { detail: status.feeds }));
    document.dispatchEvent(new CustomEvent("devices", { detail: status }));
    const { level, text } = healthOf(status);
    trouble(text, true, level);
    if (wasStale && chosen !== null) show(chosen, true);
    await Promise.all([keyList.follow(), notice()]);
  } catch (error) {
    const isSilent = error instanceof Silence;
    document.body.classList.toggle("stale", isSilent);
    trouble(isSilent ? "This node is not responding. The data shown may be stale." : `Error from this node: ${error.message}`, true);
  }
}

// Keys

const keyList = new KeyList((key) => show(key));
let chosen = null;

/** Shows a key: one that somebody has just chosen, or one that stands in the address already. */
async function show(key, isNamed = false) {
  chosen = key;
  chosenCopies = null;
  document.body.classList.add("has-key");
  if (!isNamed) by("key").setAttribute("aria-busy", "true");
  by("key").dataset.shown = String(performance.now());
  const turn = by("key").dataset.shown;
  // A binary key has no place there.
  const address = typeof key === "string" ? `#${encodeURIComponent(key)}` : location.pathname + location.search;
  if (!isNamed) history.pushState(null, "", address);
  keyList.markChosen(key);
  const parts = [element("h3", { tabindex: "-1" }, named(key))];
  // They are read first, so that a later write differs from them.
  const copies = await readCopies(key);
  try {
    parts.push(...(await contents(key)));
    parts.push(element("h3", {}, "At each owner"), copiesElement(copies, colourOf), owners(await command("DOT.EXPLAIN", key)));
  } catch (error) {
    parts.push(element("p", { class: "bad" }, error.message));
  }
  if (by("key").dataset.shown !== turn) return;
  chosenCopies = fingerprint(copies);
  by("key").removeAttribute("aria-busy");
  by("key").replaceChildren(...parts);
  // There it stands above the list.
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

/** The fingerprint of the chosen key's copies when it was shown. */
let chosenCopies = null;
async function notice() {
  const key = chosen;
  const was = chosenCopies;
  if (was === null) return;
  const now = fingerprint(await readCopies(key));
  if (now !== was && key === chosen && chosenCopies === was) changed(key);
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
    await keyList.reload();
  } catch (error) {
    by("key").prepend(element("p", { class: "bad" }, error.message));
  }
}

/** How long the key lives, and a button that ends it. */
async function life(key) {
  const left_ms = await command("PTTL", key);
  const told = left_ms >= 0 ? `expires in ${duration(Math.ceil(left_ms / 1000))} ` : "";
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
function siblingOf(sibling, isCounter) {
  // A counter has no single writer. Its summary names all.
  const writer = element("p", { class: "quiet dots" }, `via ${sibling.node}, ${new Date(sibling.at).toLocaleString()}`, ...dotElements([sibling.dot], colourOf));
  return element("div", { class: "sibling" }, element("pre", {}, shown(sibling.value)), isCounter ? null : writer);
}

async function contents(key) {
  const type = await command("TYPE", key);
  const conflicts = await conflictsOf(key);
  if (type === "none") return [element("p", { class: "quiet" }, "This key does not exist.")];
  const summary = await readSummary(key) ?? type;
  const about = [element("p", { class: "summary" }, summary.replace(/; expires in .*/, "")), await life(key), ...conflicts];
  if (conflicts.length && type !== "string") about.push(element("p", { class: "quiet" }, "Plain reads show:"));
  if (type === "ReJSON-RL") return [...about, ...await jsonDocument(key)];
  if (type !== "string") {
    const read = { hash: ["HGETALL"], set: ["SMEMBERS"], list: ["LRANGE", 0, -1], zset: ["ZRANGE", 0, -1, "WITHSCORES"],
      stream: ["XREVRANGE", "+", "-", "COUNT", ROWS_SHOWN] }[type];
    return [...about, cells(type, await command(read[0], key, ...read.slice(1)))];
  }
  const seen = await command("DOT.GET", key);
  const areMany = seen.siblings.length > 1;
  const write = (value) => change(key, () => command("DOT.SET", key, seen.context || "-", value));
  const siblings = conflicts.length ? [] : seen.siblings.slice(0, SIBLINGS_SHOWN).map((sibling) => siblingOf(sibling, summary.startsWith("counter")));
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
  const toggle = (event) => { showsClocks = event.target.open; };
  return element("details", { open: showsClocks, ontoggle: toggle }, element("summary", {}, "Clocks and stored cells"), told, table(rows));
}
let showsClocks = false;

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
    const text = `${new Date().toLocaleTimeString()}  ${merge.key}${part === undefined ? "" : ` / ${part}`}  (${(merge.types ?? [merge.type]).join(" and ")}) `
      + `from ${merge.from}: ${merge.in.length} added, ${merge.out.length} removed, siblings ${was} → ${is}`;
    list.prepend(element("li", { class: is > 1 ? "warn" : "" }, text));
    while (list.children.length > MERGES_SHOWN) list.lastChild.remove();
    if (merge.key === chosen) changed(chosen);
  };
}

by("heal").addEventListener("click", () => fault("HEAL"));
keyList.reload();
refresh().then(showNamed);
window.addEventListener("hashchange", showNamed);
follow();
setInterval(() => { if (!document.hidden) refresh(); }, STATUS_EVERY_MS);
