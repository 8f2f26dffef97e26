// A service worker that keeps the app's files, so that it starts without a network. The boards themselves are in IndexedDB.

const FILES = ["/", "/app.js", "/style.css", "/dotted.wasm"];

async function store() {
  await (await caches.open("app")).addAll(FILES);
}

self.addEventListener("install", (event) => event.waitUntil(store()));
self.addEventListener("fetch", (event) => {
  const { pathname } = new URL(event.request.url);
  if (FILES.includes(pathname)) event.respondWith(fetch(event.request).catch(() => caches.match(pathname)));
  // The files are replaced together, because the script and the module must match.
  if (pathname === "/") event.waitUntil(store().catch(() => {}));
});
