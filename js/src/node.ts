/** The entry point in Node: it loads the module at once, and adds file storage. */

import { readFile } from "node:fs/promises";
import { join } from "node:path";

import { WebSocket } from "ws";

import { Client } from "./client.js";
import { Engine, init } from "./engine.js";

/** A bundler for servers, such as webpack in Next.js, may replace a module's URL by the one under which browsers get it. */
function readModule(url: URL, name: string): Promise<BufferSource> {
  if (url.protocol === "file:") return readFile(url);
  // An import of this built-in module would be rewritten by the bundler too.
  const resolver = process.getBuiltinModule("node:module").createRequire(join(process.cwd(), "package.json"));
  return readFile(resolver.resolve(`dotted-client/${name}`));
}

Client.fallback = WebSocket as unknown as typeof Client.fallback;
Engine.read = readModule;
// `DvvSet` works right after the import. A framework that renders on a server may bundle this file without the module, so only
// a use of the module reports that it is missing.
await init().catch(() => {});

export { inDirectory } from "./files.js";
export * from "./index.js";
