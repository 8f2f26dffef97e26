// Serves the example and the built package: node serve.js [PORT]

import { readFile } from "node:fs/promises";
import { createServer } from "node:http";

const TYPES = { html: "text/html", css: "text/css", js: "text/javascript", wasm: "application/wasm" };

const server = createServer(async (request, response) => {
  const path = request.url.split("?")[0].replace(/^\/$/, "/index.html");
  const [, folder, file, type] = /^\/(dist\/)?([\w-]+\.(html|css|js|wasm))$/.exec(path) ?? [];
  const bytes = file && (await readFile(new URL(folder ? `../../dist/${file}` : file, import.meta.url)).catch(() => null));
  response.writeHead(bytes ? 200 : 404, { "content-type": TYPES[type] ?? "text/plain" }).end(bytes);
});
server.listen(Number(process.argv[2] ?? 8080), "127.0.0.1", () => {
  const page = `http://localhost:${server.address().port}/`;
  console.log(`Open ${page}?user=ann and ${page}?user=bob`);
});
