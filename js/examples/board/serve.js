// The backend of the example: node serve.js [PORT [HTTP PORT OF THE FIRST NODE]]
// It gives the boards a feed and rules, serves the app, and signs tokens. Nodes check those if `--sync-keys` names a file with BOARD_SECRET.

import { createHmac, randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { basename, extname } from "node:path";
import { fileURLToPath } from "node:url";

import { build } from "esbuild";

const TYPES = { ".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".wasm": "application/wasm" };
const secret = process.env.BOARD_SECRET ?? randomBytes(32).toString("hex");
const firstPort = Number(process.argv[3] ?? 8001);

/** A real backend checks the user's password or session first, and looks up the role. */
function tokenOf(query) {
  const dotted = { write: ["board:{team}:"], read: ["authors:board:{team}:"] };
  const claims = { sub: query.get("user") ?? "", role: query.get("role"), exp: Math.floor(Date.now() / 1000) + 3600, dotted };
  const signed = [{ alg: "HS256" }, claims].map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".");
  return `${signed}.${createHmac("sha256", secret).update(signed).digest("base64url")}`;
}

async function command(...words) {
  const node = `http://127.0.0.1:${firstPort}/`;
  const request = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(words) };
  const answer = await fetch(`${node}command`, request).catch(() => undefined);
  if (!answer?.ok) console.error(`${words[0]} has failed: ${(await answer?.text()) ?? `start \`dotted demo\`, which answers at ${node}`}`);
}

const here = (path) => fileURLToPath(new URL(path, import.meta.url));
await command("FUNCTION", "LOAD", "REPLACE", readFileSync(here("check.lua"), "utf8"));
await command("DOT.BUCKET", "SET", "board:", "FEED", "7d", "CHECK", "check_board");

const { outputFiles } = await build({
  entryPoints: { app: here("app.tsx"), offline: here("offline.js"), index: here("index.html"), style: here("style.css"), dotted: here("../../dist/dotted.wasm") },
  loader: { ".html": "copy", ".wasm": "copy" },
  define: { FIRST_PORT: String(firstPort) },
  bundle: true,
  format: "esm",
  jsx: "automatic",
  tsconfigRaw: {},
  outdir: here("bundle"),
  write: false,
});
const files = new Map(outputFiles.map((file) => [`/${basename(file.path)}`, file.contents]));

const server = createServer((request, response) => {
  const [asked, query] = request.url.split("?");
  const path = asked === "/" ? "/index.html" : asked;
  const content = path === "/token" ? tokenOf(new URLSearchParams(query)) : files.get(path);
  response.writeHead(content ? 200 : 404, { "content-type": TYPES[extname(path)] ?? "text/plain" }).end(content);
});
server.listen(Number(process.argv[2] ?? 8080), "127.0.0.1", () => {
  console.log(`Open http://127.0.0.1:${server.address().port}/ and sign in. For a second user, open a private window.`);
});
