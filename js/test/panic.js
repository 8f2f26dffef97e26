// A panic stops the module for good, so this test has a process of its own.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

import { call, init } from "../dist/engine.js";

test("a panic throws its message and place, and so does every later call", async () => {
  await init(readFileSync(new URL("../dist/dotted.wasm", import.meta.url)));
  // No valid request panics. The table of documents cannot grow to this id.
  const panic = /dotted\.wasm has stopped.*panicked at .*\.rs:\d+:\d+:\ncapacity overflow/;
  assert.throws(() => call(2 ** 31, "close", "null"), panic);
  assert.throws(() => call(1, "close", "null"), panic);
});
