/** The entry point in Node: it loads the module at once, and adds file storage. */

import { readFile } from "node:fs/promises";

import { WebSocket } from "ws";

import { Client } from "./client.js";
import { Engine, init } from "./engine.js";

Client.fallback = WebSocket as unknown as typeof Client.fallback;
Engine.read = (url) => readFile(url);
// `DvvSet` works right after the import. A framework that renders on a server may bundle this file without the module, so only
// a use of the module reports that it is missing.
await init().catch(() => {});

export { inDirectory } from "./files.js";
export * from "./index.js";
