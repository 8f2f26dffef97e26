// Bundles the example and serves it: node serve.js [PORT]

import { fileURLToPath } from "node:url";

import { context } from "esbuild";

const here = (path) => fileURLToPath(new URL(path, import.meta.url));
const bundler = await context({
  entryPoints: { app: here("app.tsx"), index: here("index.html"), dotted: here("../../dist/dotted.wasm") },
  loader: { ".html": "copy", ".wasm": "copy" },
  bundle: true,
  format: "esm",
  jsx: "automatic",
  tsconfigRaw: {},
  outdir: here("bundle"),
  write: false,
});
const { port } = await bundler.serve({ host: "127.0.0.1", port: Number(process.argv[2] ?? 8080) });
const page = `http://127.0.0.1:${port}/`;
console.log(`Open ${page}?user=ann and ${page}?user=bob`);
