"""IndexedDB storage in Chromium: that of release 0.2.0 opens, and edits outlast a closed or cleared database.

    python3 test/storage.py SYNC_URL
"""
import pathlib
import re
import shutil
import subprocess
import sys

from playwright.sync_api import sync_playwright

STORE_RELEASED = """async (bytes) => {
    const request = indexedDB.open("app", 1);
    request.onupgradeneeded = () => request.result.createObjectStore("chunks", { keyPath: ["key", "number"] })
        .add({ key: "released", number: 1, isFirst: true, bytes: Uint8Array.from(bytes) });
    await new Promise((resolve) => (request.onsuccess = resolve));
    request.result.close();
}"""
OPEN = """async (url) => {
    const { Client, inIndexedDb } = await import("dotted-client");
    const open = indexedDB.open.bind(indexedDB);
    indexedDB.open = (...given) => (window.opened = open(...given));
    navigator.storage.persist = async () => (window.hasAsked = true);
    window.client = await Client.open({ nodes: [url], storage: inIndexedDb("app"), online: false });
    window.doc = await client.document("released");
    return [doc.value, await client.persistent, window.hasAsked];
}"""
ADD = "doc.edit((draft) => draft.add(['count'], 1)).then(() => doc.get(['count']))"


def play(page, address):
    def reopen():
        page.goto(address)
        return page.evaluate(OPEN, sys.argv[1])

    page.goto(address)
    (log,) = pathlib.Path("test/released/9bbccc8").glob("*/replica")
    page.evaluate(STORE_RELEASED, list(log.read_bytes()))
    assert reopen() == [{"count": 3, "note": "é🦀"}, True, True]

    page.evaluate("opened.result.close()")
    assert page.evaluate(ADD) == 4
    cleared = {"origin": address.rstrip("/"), "storageTypes": "indexeddb"}
    page.context.new_cdp_session(page).send("Storage.clearDataForOrigin", cleared)
    assert page.evaluate(ADD) == 5
    assert reopen()[0] == {"count": 5, "note": "é🦀"}
    page.evaluate("client.setOnline(true), doc.synced()")


with sync_playwright() as playwright:
    site = subprocess.Popen(["node", "examples/shopping/serve.js", "0"], stdout=subprocess.PIPE, text=True)
    try:
        tab = playwright.chromium.launch(executable_path=shutil.which("chromium")).new_page()
        # Of the example, only its import map is needed.
        tab.route("**/app.js", lambda route: route.fulfill(body="", content_type="text/javascript"))
        play(tab, re.search(r"http://\S+/", site.stdout.readline()).group())
    finally:
        site.terminate()
        site.wait()
