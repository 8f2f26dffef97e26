/** The entry point in Node: it loads the module at once, and adds file storage. */

import { readFile } from "node:fs/promises";
import { dirname, join } from "node:path";

import { Engine, init } from "./engine.js";

/** Takes the modules from the installed package. Webpack in Next.js replaces a module's URL by the one under which browsers get it. */
function bypassBundler(): void {
  // The bundler would rewrite an import of this built-in module too.
  const { createRequire } = process.getBuiltinModule("node:module");
  const installed = createRequire(join(process.cwd(), "package.json")).resolve("dotted-client/dotted.wasm");
  Engine.read = (_, name) => readFile(join(dirname(installed), name));
}

Engine.read = (url) => readFile(url);
try {
  if (new URL("./dotted.wasm", import.meta.url).protocol !== "file:") bypassBundler();
} catch {
  // The package is not installed beside the bundle. A use of the module reports that.
}
// `DvvSet` works right after the import. A framework that renders on a server may bundle this file without the module, so only
// a use of the module reports that it is missing.
await init().catch(() => {});

export { inDirectory } from "./files.js";
export * from "./index.js";
