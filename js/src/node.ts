/** The entry point in Node: it loads the module at once, and adds file storage. */

import { readFileSync } from "node:fs";

import { WebSocket } from "ws";

import { Client } from "./client.js";
import { init } from "./engine.js";

Client.fallback = WebSocket as unknown as typeof Client.fallback;
await init(readFileSync(new URL("./dotted.wasm", import.meta.url)));

export { inDirectory } from "./files.js";
export * from "./index.js";
