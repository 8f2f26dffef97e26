// The package beside Yjs and Loro, in one process: npm run bench
//
// Each library makes one update for each edit and keeps it in memory. Rounds alternate, and each figure is a median.

import { Client, inMemory } from "dotted-client";
import { LoroDoc } from "loro-crdt";
import * as Y from "yjs";

const EDITS = 20_000;
const ROUNDS = 7;

let seed = 1;
const random = (below) => (seed = (seed * 48_271) % 2_147_483_647) % below;

/** Keystrokes as [index, removed, inserted]: a tenth are backspaces, and the caret jumps after every 30 or so. */
function typing(count) {
  let [length, caret] = [0, 0];
  return Array.from({ length: count }, () => {
    if (random(30) === 0) caret = random(length + 1);
    if (caret > 0 && random(10) === 0) return (length -= 1), [--caret, 1, ""];
    return (length += 1), [caret++, 0, "etaoin shrdlu"[random(13)]];
  });
}

const keystrokes = typing(EDITS);
const members = Array.from({ length: EDITS }, () => `key${random(1_000)}`);
const words = Array.from({ length: 2_000 }, () => Array.from({ length: 2 + random(8) }, () => String.fromCharCode(97 + random(26))).join(""));
const megabyte = Array.from({ length: 200_000 }, () => words[random(1 + random(words.length))]).join(" ").slice(0, 1_000_000);

async function withDocument(storage, work) {
  const client = await Client.open({ nodes: ["ws://127.0.0.1:1"], storage, online: false });
  const ms = await work(() => client.document("bench"));
  await client.close();
  return ms;
}

async function timed(work) {
  const start = performance.now();
  await work();
  return performance.now() - start;
}

/** Makes the edits, and waits until all are stored, or until each is. */
const ours = (edit, waits) => () =>
  withDocument(inMemory(), async (open) => {
    const document = await open();
    return timed(async () => {
      for (let at = 0; at < EDITS; at += 1) {
        const stored = document.edit((draft) => edit(draft, at));
        if (waits || at === EDITS - 1) await stored;
      }
    });
  });

const yjs = (edit) => () => {
  const [document, updates] = [new Y.Doc(), []];
  document.on("update", (update) => updates.push(update));
  const [text, map] = [document.getText("text"), document.getMap("map")];
  return timed(() => {
    for (let at = 0; at < EDITS; at += 1) edit({ text, map }, at);
  });
};

async function race(name, peerName, own, peer, scale) {
  const rounds = [];
  for (let round = 0; round < ROUNDS; round += 1) rounds.push([await own(), await peer()]);
  const [one, other] = [0, 1].map((side) => rounds.map((times) => times[side] * scale).sort((x, y) => x - y)[ROUNDS >> 1]);
  console.log([name, one.toFixed(2), `${other.toFixed(2)} (${peerName})`, (other / one).toFixed(2)].join("\t"));
}

const type = (draft, at) => draft.splice(["text"], ...keystrokes[at]);
const typeInYjs = ({ text }, at) => (keystrokes[at][1] ? text.delete(keystrokes[at][0], 1) : text.insert(keystrokes[at][0], keystrokes[at][2]));
const set = (draft, at) => draft.set([members[at]], at);
const setInYjs = ({ map }, at) => map.set(members[at], at);

console.log("benchmark\tours\tpeer\tpeer/ours");
for (const [suffix, waits] of [["", false], ["/awaited", true]]) {
  await race(`text-edit-us${suffix}`, "yjs", ours(type, waits), yjs(typeInYjs), 1_000 / EDITS);
  await race(`map-edit-us${suffix}`, "yjs", ours(set, waits), yjs(setInYjs), 1_000 / EDITS);
}

const [storage, loro] = [inMemory(), new LoroDoc()];
await withDocument(storage, async (open) => (await open()).edit((draft) => draft.setText(["text"], megabyte)));
loro.getText("text").insert(0, megabyte);
const snapshot = loro.export({ mode: "snapshot" });
const check = (text) => console.assert(text.length === megabyte.length, "the text is not whole");
const load = () => withDocument(storage, (open) => timed(async () => check((await open()).get(["text"]))));
await race("load-1mb-ms", "loro", load, () => timed(() => check(LoroDoc.fromSnapshot(snapshot).getText("text").toString())), 1);
