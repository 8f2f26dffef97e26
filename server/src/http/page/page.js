// The node's page: what /status, /merges, /kv and a few commands say. Texts of clients are only ever set as text.
import { Silence, ask, command } from "./api.js";
import "./changes.js";
import { colour, setMemberNames } from "./colours.js";
import "./devices.js";
import { by, duration, element, replace } from "./dom.js";
import { healthOf } from "./health.js";
import { KeyList } from "./keys.js";
import { KeyPanel } from "./panel.js";
import { NetsplitReport } from "./report.js";

const MERGES_SHOWN = 100;
const STATUS_EVERY_MS = 2000;
/** After this time without a status, the page says that the node is not responding. */
const STATUS_TIMEOUT_MS = 5000;
const LATE_S = 2;
/** What is said of each member, and what that means. */
const COLUMNS = [
  ["node", "", "name"], ["state", "as seen by this node"], ["keys", "keys that it stores"],
  ["partitions", "partitions that it stores"], ["coordinates", "partitions for which it is the coordinator"],
  ["bootstrapping", "partitions that it is still receiving"],
  ["behind", "events that this node has and it has not confirmed"],
  ["ahead", "events that it has and this node lacks, as of its last report"], ["client address", ""],
];

const keyList = new KeyList((key) => keyPanel.choose(key));
export const keyPanel = new KeyPanel(keyList);
const report = new NetsplitReport();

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
    const status = await ask("status", { signal: AbortSignal.timeout(STATUS_TIMEOUT_MS) });
    setMemberNames(status.members.map((member) => member.name));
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
    if (wasStale) keyPanel.reload();
    keyList.follow();
    keyPanel.follow();
    report.follow(status.members);
  } catch (error) {
    const isSilent = error instanceof Silence;
    document.body.classList.toggle("stale", isSilent);
    trouble(isSilent ? "This node is not responding. The data shown may be stale." : `Error from this node: ${error.message}`, true);
  }
}

/** Refreshes one at a time, so that a frozen node does not use up the browser's connections. */
async function keepRefreshing() {
  if (!document.hidden) await refresh();
  setTimeout(keepRefreshing, STATUS_EVERY_MS);
}

/** The key in the page's address. */
function showNamed() {
  if (location.hash.length < 2) return;
  try { keyPanel.show(decodeURIComponent(location.hash.slice(1))); } catch { trouble("The URL has an invalid key: write % as %25."); }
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
    keyPanel.noteChange(merge.key);
  };
}

by("heal").addEventListener("click", () => fault("HEAL"));
keyList.reload();
refresh().then(showNamed);
window.addEventListener("hashchange", showNamed);
follow();
setTimeout(keepRefreshing, STATUS_EVERY_MS);
