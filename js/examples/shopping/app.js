// A shared shopping list: {"items": {"milk": {"amount": "1 l", "done": false}}} under the key `list:home`.

import { Client, inIndexedDb } from "dotted-client";

const query = new URLSearchParams(location.search);
const port = Number(query.get("port") ?? 8001);
const user = query.get("user") ?? "guest";
const nodes = [0, 1, 2].map((node) => `ws://127.0.0.1:${port + node}/sync`);

const client = await Client.open({ nodes, storage: inIndexedDb(`shopping-${user}`) });
const list = await client.document("list:home");
await list.setPresence({ name: user });

const by = (id) => document.getElementById(id);
const edit = (change) => list.edit(change).then(() => "", String).then((error) => (by("error").textContent = error));

function createRow(name) {
  const row = by("item").content.firstElementChild.cloneNode(true);
  const [done, amount] = row.querySelectorAll("input");
  row.querySelector("span").textContent = row.dataset.name = name;
  done.onchange = () => edit((draft) => draft.set(["items", name, "done"], done.checked));
  amount.onchange = () => edit((draft) => draft.set(["items", name, "amount"], amount.value));
  row.querySelector(".remove").onclick = () => edit((draft) => draft.remove(["items", name]));
  return row;
}

function updateRow(row, item) {
  const [done, amount] = row.querySelectorAll("input");
  const path = ["items", row.dataset.name, "amount"];
  const siblings = list.siblings(path);
  const conflict = row.querySelector(".conflict");
  const choice = (value) =>
    Object.assign(document.createElement("button"), { textContent: value, onclick: () => edit((draft) => draft.set(path, value)) });
  done.checked = item?.done === true;
  // What the user is typing stays until the amount itself changes.
  if (amount.dataset.shown !== String(item?.amount ?? "")) amount.value = amount.dataset.shown = item?.amount ?? "";
  conflict.hidden = siblings.length < 2;
  conflict.replaceChildren(conflict.firstChild, ...siblings.map(choice));
}

function render() {
  const items = Object.entries(list.get(["items"]) ?? {});
  const rows = new Map([...by("items").children].map((row) => [row.dataset.name, row]));
  for (const [name, row] of rows) if (!items.some(([other]) => other === name)) row.remove();
  items.forEach(([name, item], index) => {
    const row = rows.get(name) ?? by("items").insertBefore(createRow(name), by("items").children[index] ?? null);
    updateRow(row, item);
  });
}

function showStatus({ state, message }) {
  by("status").textContent = message ?? state;
  by("status").className = state;
  // The device may have the only copy of some edits, so its user decides.
  if (state === "deleted" && (list.unsent === 0 || confirm("The list was deleted. Discard your unsent changes?"))) list.reset();
}

list.on("change", render);
list.on("status", showStatus);
list.on("peers", (peers) => (by("peers").textContent = peers.map((peer) => `${peer.state.name} is here`).join(", ")));
by("online").onchange = () => client.setOnline(by("online").checked);
by("add").onsubmit = (event) => {
  event.preventDefault();
  const name = new FormData(event.target).get("item");
  event.target.reset();
  edit((draft) => draft.set(["items", name, "done"], false));
};
render();
showStatus(list.status);
