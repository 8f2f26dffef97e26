// Shows and resolves the conflicts of a key of any type.
import { command } from "./api.js";
import { dotElements } from "./description.js";
import { element, shown } from "./dom.js";
import { SIBLINGS_SHOWN, change, colourOf, table } from "./page.js";

const CONFLICTS_PER_PAGE = 50;

/** For each other kind than siblings: its cause, and the labels of its first and its other values. */
const KINDS = {
  "types": ["was written concurrently as several types", "keep this type", "keep this type"],
  "removed-member": ["was removed while it was edited", "keep this one", "remove it"],
  "removed-element": ["has an element that was removed while it was edited", "dismiss", "restore"],
  "text": ["has edits that overlap", "keep this one", "restore this one"],
  "record": ["was edited while another record took its place", "keep this one", "restore this one"],
  "move": ["had another destination too", "leave it here", "move it here"],
};

function resolveButton(key, label, ...how) {
  return element("button", { type: "button", onclick: () => change(key, () => command("DOT.RESOLVE", key, ...how)) }, label);
}

function conflictElements(key, type, { id, kind, path, values, nodes, times, dots = [] }) {
  const [cause, ...labels] = KINDS[kind] ?? [`has ${values.length} siblings from concurrent writes`, "keep this one", "keep this one"];
  let place = type === "list" ? `Element ${path}` : shown(path);
  if (kind === "types" || type === "string") place = "The key";
  const card = (value, index) => {
    const removal = { "removed-element": 0, "removed-member": values.length - 1 }[kind];
    const text = index === removal ? "(removed)" : shown(value);
    const writer = nodes ? `, via ${nodes[index]}, ${new Date(times[index]).toLocaleString()}` : "";
    const button = id ? resolveButton(key, labels[Math.min(index, 1)], "PICK", index + 1, "CONFLICT", id) : null;
    return element("div", { class: "sibling" }, element("pre", {}, text),
      element("p", { class: "quiet dots" }, `${index === 0 ? "shown" : "hidden"}${writer}`, ...dotElements(dots.slice(index, index + 1), colourOf), button));
  };
  const parts = [element("p", { class: "warn" }, `${place} ${cause}.`), ...values.slice(0, SIBLINGS_SHOWN).map(card)];
  if (values.length > SIBLINGS_SHOWN) parts.push(element("p", { class: "quiet" }, `and ${values.length - SIBLINGS_SHOWN} more`));
  return parts;
}

/** Returns buttons that resolve all conflicts of the key in one way. */
function policyButtons(key, conflicts) {
  const nodes = [...new Set(conflicts.flatMap((conflict) => conflict.nodes ?? []))].sort();
  const buttons = [
    resolveButton(key, "what shows", "LWW"), resolveButton(key, "the least", "MIN"), resolveButton(key, "the greatest", "MAX"),
    ...nodes.map((node) => resolveButton(key, `that of node ${node}`, "NODE", node)),
  ];
  return element("p", {}, "Of every conflict, keep", ...buttons.flatMap((button) => [" ", button]));
}

/** Returns the elements for a page of a key's conflicts, and a button for the next page. */
export async function conflictsOf(key, cursor = "0") {
  const words = ["DOT.GET", key, "CURSOR", cursor, "COUNT", CONFLICTS_PER_PAGE];
  // A coordinator of 0.5.0 does not know the option.
  const page = await command(...words, "DETAILS").catch(() => command(...words));
  const parts = page.conflicts.flatMap((conflict) => conflictElements(key, page.type, conflict));
  if (cursor === "0" && page.conflicts.length > 1 && page.conflicts[0].id) parts.unshift(policyButtons(key, page.conflicts));
  if (page.contents.length) parts.push(table(page.contents.map((row) => ({ ...row, at: new Date(row.at).toLocaleString() }))));
  if (page.cursor !== "0") {
    const more = element("button", { type: "button" }, "show more");
    more.addEventListener("click", async () => {
      more.replaceWith(...await conflictsOf(key, page.cursor).catch((error) => [element("p", { class: "bad" }, error.message)]));
    }, { once: true });
    parts.push(more);
  }
  return parts;
}
