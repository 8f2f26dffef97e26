// Shows the changes of a bucket that has a feed. page.js announces the feeds.
import { by, element, shown } from "./dom.js";
import { keyPanel } from "./page.js";

const CHANGES_SHOWN = 100;
const RECONNECT_MS = 2000;
let changeStream = null;

function showChange([key, state]) {
  const name = typeof key === "string" ? element("button", { type: "button", onclick: () => keyPanel.show(key) }, key) : shown(key);
  by("changes").prepend(element("li", {}, `${new Date().toLocaleTimeString()}  `, name, `  ${state}`));
  keyPanel.noteChange(key);
}

function followFeed() {
  const [list, prefix] = [by("changes"), by("feed").value];
  const say = (text) => (list.querySelector(".quiet")?.remove(), list.prepend(element("li", { class: "quiet" }, text)));
  changeStream?.close();
  list.replaceChildren();
  if (by("feeds").hidden) return;
  const stream = (changeStream = new EventSource(`changes?${new URLSearchParams({ prefix, cursor: "$" })}`));
  stream.onmessage = (message) => {
    const { changes } = JSON.parse(message.data);
    list.querySelector(".quiet")?.remove();
    changes.slice(-CHANGES_SHOWN).forEach(showChange);
    while (list.children.length > CHANGES_SHOWN) list.lastChild.remove();
    if (list.children.length === 0) say("No changes since this page was opened.");
  };
  stream.addEventListener("problem", (message) => say(JSON.parse(message.data).message));
  stream.onerror = () => {
    if (stream.readyState !== EventSource.CLOSED) return;
    say("Cannot stream changes: the feed is starting or has no quorum, or this user lacks permission.");
    setTimeout(() => stream === changeStream && followFeed(), RECONNECT_MS);
  };
}

document.addEventListener("feeds", ({ detail }) => {
  const [select, prefixes] = [by("feed"), detail.filter((prefix) => typeof prefix === "string").sort()];
  if (JSON.stringify([...select.options].map((option) => option.value)) === JSON.stringify(prefixes)) return;
  const followed = by("feeds").hidden ? null : select.value;
  select.replaceChildren(...prefixes.map((value) => element("option", { value, selected: value === followed && "" }, value || "all keys")));
  select.onchange = followFeed;
  by("feeds").hidden = prefixes.length === 0;
  if (!prefixes.includes(followed)) followFeed();
});
