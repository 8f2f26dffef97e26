// A document over the limit of 500,000 bytes of the node at DOTTED_SYNC.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { Client, inMemory } from "dotted-client";
import { WebSocket } from "ws";

test("a refused edit is not uploaded again until an edit makes room", async (context) => {
  const send = context.mock.method(WebSocket.prototype, "send");
  const client = await Client.open({ nodes: [process.env.DOTTED_SYNC], storage: inMemory(), WebSocket });
  context.after(() => client.close());
  const album = await client.document("album");
  const add = (name) => album.edit((draft) => draft.set([name], randomBytes(200_000).toString("hex")));
  await add("first");
  await album.synced();
  send.mock.resetCalls();
  await add("second");
  while (album.status.problem !== "too-large") await setTimeout(10);
  await setTimeout(4_000);
  assert.ok(send.mock.calls.filter((call) => call.arguments[0].length > 30_000).length <= 2);
  await album.edit((draft) => draft.remove(["first"]));
  await album.synced(AbortSignal.timeout(25_000));
});
