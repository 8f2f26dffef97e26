// Follows a typed document, which a Rust app edits at the node at DOTTED_SYNC once it sees this one's presence.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Client, inMemory } from "dotted-client";

test("a view reads and follows a typed document, and keeps it for offline use", async () => {
  const options = { nodes: [process.env.DOTTED_SYNC], storage: inMemory() };
  const client = await Client.open(options);
  const view = await client.view("todo");
  await view.synced();
  assert.deepEqual(view.value, { shop: { done: false, title: "milk" } });
  const changed = new Promise((resolve) => view.on("change", resolve));
  view.setPresence("reading");
  await changed;
  assert.deepEqual([view.get(["shop", "title"]), view.snapshot.shop.title], ["tea", "tea"]);
  assert.deepEqual([await client.keys(), (await client.unsent()).size], [[], 0]);
  await client.close();

  const offline = await Client.open({ ...options, online: false });
  assert.deepEqual((await offline.view("todo")).value, { shop: { done: false, title: "tea" } });
  await offline.close();
});
