"""A collection of 5,000 small documents in Chromium, beside plain IndexedDB with the same values.

It needs Playwright, and a node with default settings: python3 bench/collection.py ws://127.0.0.1:8080/sync
"""

import functools
import http.server
import json
import shutil
import sys
import tempfile
import threading
import urllib.request
import uuid

from playwright.sync_api import sync_playwright

DOCUMENTS = 5_000

OPEN = """async ([url, prefix]) => {
    const start = performance.now();
    const { Client, inIndexedDb } = await import("/index.js");
    window.client = await Client.open({ nodes: [url], storage: inIndexedDb("bench") });
    window.notes = await client.collection(prefix);
    await notes.synced();
    return [performance.now() - start, notes.keys.length];
}"""
READ = """async () => {
    const start = performance.now();
    const values = await Promise.all(notes.keys.map((key) => notes.get(key)));
    return [performance.now() - start, values.filter(Boolean).length];
}"""
WRITE_PLAIN = """async (values) => {
    const request = indexedDB.open("plain");
    request.onupgradeneeded = () => {
        const store = request.result.createObjectStore("notes");
        values.forEach((value, at) => store.put(value, at));
    };
    await new Promise((resolve) => (request.onsuccess = resolve));
    request.result.close();
}"""
READ_PLAIN = """async () => {
    const done = (request) => new Promise((resolve) => (request.onsuccess = () => resolve(request.result)));
    const database = await done(indexedDB.open("plain"));
    const start = performance.now();
    const values = await done(database.transaction("notes").objectStore("notes").getAll());
    return [performance.now() - start, values.length];
}"""


class Package(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass


def command(url: str, *words: str) -> None:
    endpoint = url.replace("ws", "http", 1).replace("/sync", "/command")
    request = urllib.request.Request(endpoint, json.dumps(words).encode(), {"content-type": "application/json"})
    urllib.request.urlopen(request).close()


def report(name: str, outcome: list[float], expected: int) -> None:
    ms, count = outcome
    assert count == expected, f"{name}: {count} of {expected} documents"
    print(f"{name}\t{ms:.0f} ms", flush=True)


def main(url: str) -> None:
    prefix = f"bench:{{{uuid.uuid4().hex[:8]}}}:"
    values = [{"title": f"note {n}", "body": "a line of text " * 5, "done": False} for n in range(DOCUMENTS)]
    command(url, "DOT.BUCKET", "SET", "bench:", "FEED", "1d")
    for start in range(0, DOCUMENTS, 500):
        triples = ((f"{prefix}{n}", "$", json.dumps(values[n])) for n in range(start, start + 500))
        command(url, "JSON.MSET", *(word for triple in triples for word in triple))

    site = http.server.ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(Package, directory="dist"))
    threading.Thread(target=site.serve_forever, daemon=True).start()
    # Without a profile the browser would keep IndexedDB in memory.
    with tempfile.TemporaryDirectory() as profile, sync_playwright() as playwright:
        browser = playwright.chromium.launch_persistent_context(profile, executable_path=shutil.which("chromium"))
        page = browser.new_page()
        page.goto(f"http://127.0.0.1:{site.server_port}/")
        report("first sync", page.evaluate(OPEN, [url, prefix]), DOCUMENTS)
        page.evaluate(WRITE_PLAIN, values)
        page.evaluate("client.close()")
        command(url, "JSON.SET", f"{prefix}new", "$", "{}")
        page.reload()
        report("restart, until a new document shows", page.evaluate(OPEN, [url, prefix]), DOCUMENTS + 1)
        report("reading all", page.evaluate(READ), DOCUMENTS + 1)
        report("reading all from plain IndexedDB", page.evaluate(READ_PLAIN), DOCUMENTS)
        browser.close()


if __name__ == "__main__":
    main(sys.argv[1])
