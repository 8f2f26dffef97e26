// The CPU time that a keystroke costs a node, with and without a bucket's check: node bench/checked.js ws://127.0.0.1:8001/sync
// Use a node of its own, because this loads a library and sets a bucket.

import { Client, inMemory } from "dotted-client";

const url = process.argv[2];
const ROUNDS = 5;
const KEYSTROKES = 1_000;
const LIBRARY = `#!lua name=bench
redis.register_function('check_bench', function(keys, args)
  local upload = cjson.decode(args[1])
  for _, change in ipairs(upload.changes) do
    if change.path[1] == 'approved' and upload.claims.role ~= 'manager' then return {'/approved', 'Only a manager approves.'} end
  end
end)`;

async function command(...words) {
  const request = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(words) };
  const response = await fetch(url.replace("ws", "http").replace("sync", "command"), request);
  if (!response.ok) throw new Error(await response.text());
  return (await response.json()).reply;
}

async function cpuSeconds() {
  const times = (await command("INFO", "cpu")).matchAll(/^used_cpu_(?:sys|user):([\d.]+)/gm);
  return [...times].reduce((sum, [, seconds]) => sum + Number(seconds), 0);
}

/** Returns the microseconds per keystroke. Each is an upload of its own. */
async function type(document) {
  const before = await cpuSeconds();
  for (let count = 0; count < KEYSTROKES; count += 1) {
    await document.edit((draft) => draft.splice(["notes"], count, 0, "x"));
    await document.synced();
  }
  return (1e6 * ((await cpuSeconds()) - before)) / KEYSTROKES;
}

const median = (all) => all.sort((one, other) => one - other)[all.length >> 1];

await command("FUNCTION", "LOAD", "REPLACE", LIBRARY);
await command("DOT.BUCKET", "SET", "checked:", "CHECK", "check_bench");
await command("CONFIG", "SET", "sync-rate", "100000");
const client = await Client.open({ nodes: [url], storage: inMemory() });
for (const records of [10, 10_000]) {
  const cards = Array.from({ length: records }, (_, id) => ({ id, title: `Card number ${id}` }));
  const sides = [];
  for (const prefix of ["plain:", "checked:"]) {
    const key = prefix + crypto.randomUUID();
    await command("JSON.SET", key, "$", JSON.stringify({ cards, notes: "n".repeat(10 * records) }));
    await command("JSON.TOTEXT", key, "$.notes");
    const document = await client.document(key);
    await document.synced();
    sides.push({ document, times: [] });
  }
  for (let round = 0; round < ROUNDS; round += 1) {
    for (const { document, times } of sides) times.push(await type(document));
  }
  const [plain, checked] = sides.map(({ times }) => median(times));
  console.log(`${records} records: ${plain.toFixed(0)} µs unchecked, ${checked.toFixed(0)} µs checked, ratio ${(checked / plain).toFixed(2)}`);
}
await client.close();
