// The CPU time of moving a card, beside that of changing its title: node bench/moves.js ws://127.0.0.1:PORT/sync
//
// It needs an idle node. One device edits a board of 60 cards and waits for each edit, and another one follows.

import { randomUUID } from "node:crypto";

import { Client, inMemory } from "dotted-client";

const COLUMNS = ["todo", "doing", "review", "done"];
const CARDS = 60;
const EDITS = 300;
const ROUNDS = 3;

const url = process.argv[2];
const key = `bench:${randomUUID()}`;

async function command(...words) {
  const request = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(words) };
  const response = await fetch(url.replace(/^ws/, "http").replace(/sync$/, "command"), request);
  return (await response.json()).reply;
}

async function cpuMs() {
  let node = 0;
  for (const [, seconds] of (await command("INFO", "cpu")).matchAll(/used_cpu_(?:sys|user):([\d.]+)/g)) node += 1000 * seconds;
  const { user, system } = process.cpuUsage();
  return { node, devices: (user + system) / 1000 };
}

const clients = await Promise.all([0, 1].map(() => Client.open({ nodes: [url], storage: inMemory() })));
const [board, follower] = await Promise.all(clients.map((client) => client.document(key)));
follower.on("change", () => follower.snapshot);
const columnOf = new Array(CARDS).fill(0);
const pathOf = (id) => [COLUMNS[columnOf[id]], { id }];
await board.edit((draft) => {
  for (const column of COLUMNS) draft.set([column], []);
  for (let id = 0; id < CARDS; id += 1) {
    const steps = ["plan", "build", "check"].map((name) => ({ id: name, isDone: false }));
    draft.push([COLUMNS[0]], { id, title: `Card ${id}`, tags: ["small", "urgent"], steps });
    draft.setText([...pathOf(id), "notes"], "A line of the card's description. ".repeat(5));
  }
});

const CHANGES = {
  title: (draft, id) => draft.set([...pathOf(id), "title"], randomUUID()),
  move: (draft, id) => {
    const source = pathOf(id);
    columnOf[id] = (columnOf[id] + 1) % COLUMNS.length;
    draft.moveTo(source, [COLUMNS[columnOf[id]], 0]);
  },
};

console.log("edit\tearlier moves\tnode ms\tdevices ms\tstored KB");
for (let round = 0; round < ROUNDS; round += 1) {
  for (const [name, change] of Object.entries(CHANGES)) {
    const before = await cpuMs();
    for (let edit = 0; edit < EDITS; edit += 1) {
      await board.edit((draft) => change(draft, edit % CARDS));
      await board.synced();
    }
    const after = await cpuMs();
    const times = ["node", "devices"].map((who) => ((after[who] - before[who]) / EDITS).toFixed(2));
    console.log([name, round * EDITS, ...times, Math.round((await command("MEMORY", "USAGE", key)) / 1000)].join("\t"));
  }
}
await Promise.all(clients.map((client) => client.close()));
await command("DEL", key);
