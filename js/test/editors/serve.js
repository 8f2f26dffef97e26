// Gives the notes a feed, bundles the app and serves it: node serve.js [PORT [HTTP PORT OF A NODE]]

import { fileURLToPath } from "node:url";

import { context } from "esbuild";

const node = `http://127.0.0.1:${process.argv[3] ?? 8001}/`;
const body = JSON.stringify(["DOT.BUCKET", "SET", "note:", "FEED", "7d"]);
const answer = await fetch(`${node}command`, { method: "POST", headers: { "content-type": "application/json" }, body }).catch(() => undefined);
if (!answer?.ok) console.error(`The notes have no feed, and cannot be listed: ${(await answer?.text()) ?? `start \`dotted demo\`, which answers at ${node}`}`);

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
