"""The shopping list in two browsers, against the demo: offline edits, a killed node, a conflict, and a second tab.

    python3 test/shopping.py DOTTED PORT [screenshot]
"""
import base64
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time

from playwright.sync_api import expect, sync_playwright

dotted, port = sys.argv[1], int(sys.argv[2])
expect.set_options(timeout=30_000)


def redis(node, *words):
    done = subprocess.run(["redis-cli", "-p", str(port + node), *words], capture_output=True, text=True, check=False)
    return done.stdout.strip()


def add(page, name):
    page.get_by_label("item").fill(name)
    page.get_by_role("button", name="Add").click()
    expect(row(page, name)).to_be_visible()


def row(page, name):
    return page.locator("li", has=page.get_by_text(name, exact=True))


def set_amount(page, name, amount):
    row(page, name).get_by_label("amount").fill(amount)
    row(page, name).get_by_label("amount").blur()


def until(page, status, *names):
    expect(page.locator("li label span")).to_have_text(list(names))
    expect(page.get_by_role("status")).to_have_text(status)


def side_by_side(browser, pages, path):
    shots = (base64.b64encode(page.screenshot()).decode() for page in pages)
    both = browser.new_page(viewport={"width": 912, "height": 418})
    frame = "border:1px solid #c5ccd6;border-radius:8px;margin:7px"
    images = "".join(f'<img style="{frame}" src="data:image/png;base64,{shot}">' for shot in shots)
    both.set_content(f'<body style="margin:0;display:flex">{images}')
    both.screenshot(path=path)


def play(browser, address):
    errors = []

    def window(user, context=None):
        page = (context or browser.new_context(viewport={"width": 440, "height": 402})).new_page()
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.goto(f"{address}?user={user}&port={port + 1000}")
        expect(page.get_by_role("status")).to_have_text("synced")
        return page

    ann, bob = window("ann"), window("bob")
    add(ann, "milk")
    until(bob, "synced", "milk")
    expect(ann.locator("#peers")).to_have_text("bob is here")
    for page, item, amount in [(ann, "bread", "2 l"), (bob, "<b>tea</b>", "3 l")]:
        page.get_by_role("switch").uncheck()
        expect(page.get_by_role("status")).to_have_text("offline")
        add(page, item)
        set_amount(page, "milk", amount)
    row(bob, "<b>tea</b>").get_by_label("remove").click()
    add(bob, "coffee")
    row(ann, "bread").get_by_role("checkbox").check()
    assert redis(1, "JSON.SET", "list:home", "$.items.eggs", '{"amount": "12"}') == "OK"
    os.kill(int(re.search(r"process_id:(\d+)", redis(0, "INFO", "server")).group(1)), signal.SIGKILL)
    everything = ["bread", "coffee", "eggs", "milk"]
    for page in (ann, bob):
        page.get_by_role("switch").check()
    for page in (ann, bob):
        until(page, "synced", *everything)
        expect(row(page, "milk").locator(".conflict button")).to_have_text(["3 l", "2 l"])
    assert "$.items.milk.amount" in redis(2, "DOT.GET", "list:home")
    if len(sys.argv) > 3:
        side_by_side(browser, (ann, bob), sys.argv[3])
    row(bob, "milk").get_by_role("button", name="2 l").click()
    expect(row(ann, "milk").locator(".conflict")).to_be_hidden()
    assert json.loads(redis(2, "JSON.GET", "list:home", "items.milk")) == {"amount": "2 l", "done": False}

    # Two tabs share their storage while both are offline, and it outlives them.
    tab = window("ann", ann.context)
    for page in (ann, tab):
        page.get_by_role("switch").uncheck()
        expect(page.get_by_role("status")).to_have_text("offline")
    count = """async () => {
        const { Client, inIndexedDb } = await import("dotted-client");
        const client = await Client.open({ nodes: ["ws://127.0.0.1:1"], storage: inIndexedDb("shopping-ann"), online: false });
        const list = await client.document("list:home");
        const edit = (draft) => (draft.add(["count"], 1), draft.set(["padding"], "x".repeat(3000)));
        window.done = (async () => { for (let n = 0; n < 50; n++) await list.edit(edit); })();
    }"""
    for script in (count, "window.done"):
        for page in (ann, tab):
            page.evaluate(script)
    add(ann, "rice")
    add(tab, "salt")
    for page in (ann, tab):
        until(page, "offline", *everything, "rice", "salt")
    context = ann.context
    for page in (ann, tab):
        page.close()
    window("ann", context)
    until(bob, "synced", *everything, "rice", "salt")
    assert redis(2, "JSON.GET", "list:home", "count") == "100"
    assert not errors, errors


with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as data, sync_playwright() as playwright:
    demo = subprocess.Popen([dotted, "demo", "--port", str(port), "--data", data], stdout=subprocess.DEVNULL)
    site = subprocess.Popen(["node", "examples/shopping/serve.js", "0"], stdout=subprocess.PIPE, text=True)
    try:
        while redis(2, "DOT.LAYOUT", "SHOW").count("serving\n1024") < 3:
            assert demo.poll() is None
            time.sleep(0.1)
        chromium = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        play(chromium, re.search(r"http://\S+/", site.stdout.readline()).group())
    finally:
        for process in (demo, site):
            process.terminate()
            process.wait()
