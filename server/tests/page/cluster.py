"""The page of node a of `dotted demo`: a netsplit's report, a search among many keys, and frozen nodes.

    python3 cluster.py CLIENT-PORT [case ..]
"""
import os
import signal
import sys

from browser import command, process_id, run
from playwright.sync_api import expect

a, b, c = [f"http://127.0.0.1:{int(sys.argv[1]) + 1000 + node}/" for node in range(3)]


def report_follows_a_netsplit(page):
    page.goto(a)
    expect(page.locator("#trouble")).to_have_text("Healthy.")
    command(page, a, "DOT.FAULT", "CUT", "a")
    expect(page.locator("#report")).to_contain_text("No answer from b, c")
    command(page, a, "SET", "<b>cart", "milk")
    command(page, b, "SET", "<b>cart", "bread")
    page.get_by_role("button", name="Heal netsplit").click()
    expect(page.locator("#keys .conflict")).to_have_text(["<b>cart"])
    # The nodes complete their records a while after the merge, so each report is followed by a request for the next.
    page.get_by_role("button", name="Update the report").evaluate("""(button) => {
        const observer = new MutationObserver(() => setTimeout(() => button.click(), 200));
        observer.observe(document.getElementById("report"), { childList: true });
        button.click();
    }""")
    expect(page.locator("#report")).to_contain_text("<b>cart 1 key in conflict: 1 with siblings still")
    expect(page.locator("#report")).to_contain_text("a took 1 write")
    assert page.locator("b").count() == 0, "a key became a part of the page"
    command(page, a, "DOT.RESOLVE", "<b>cart", "LWW")


def search_finds_all_matches_and_the_keyboard_reaches_a_conflict(page):
    keys = [f"key:{number}" for number in range(5000)]
    for start in range(0, len(keys), 250):
        command(page, a, "MSET", *[word for key in keys[start:start + 250] for word in (key, "v")])
    for value in ["milk", "bread"]:
        command(page, a, "DOT.SET", "zebra", "-", value)
    page.goto(a)
    expect(page.locator("#count")).to_contain_text("so far")
    expect(page.locator("#keys button").first).to_have_text("zebra")
    page.get_by_role("button", name="Search").focus()
    for key in ["Tab", "ArrowDown", "ArrowUp", "Enter"]:
        page.keyboard.press(key)
    expect(page.locator(".sibling")).to_have_count(2)
    # More, delete and reload come first.
    for _ in range(4):
        page.keyboard.press("Tab")
    expect(page.get_by_role("button", name="keep this one").first).to_be_focused()

    page.get_by_label("Pattern").fill("key:*99*")
    page.keyboard.press("Enter")
    expect(page.locator("#keys button")).to_have_text(sorted(key for key in keys if "99" in key))
    expect(page.locator("#more")).to_be_hidden()


def frozen_node_is_not_called_healthy(page):
    page.goto(a)
    for address, text in [(a, "This node is not responding"), (c, "No contact with c")]:
        expect(page.locator("#trouble")).to_have_text("Healthy.")
        process = process_id(page, address)
        os.kill(process, signal.SIGSTOP)
        try:
            expect(page.locator("#trouble")).to_contain_text(text)
        finally:
            os.kill(process, signal.SIGCONT)


run(report_follows_a_netsplit, search_finds_all_matches_and_the_keyboard_reaches_a_conflict, frozen_node_is_not_called_healthy)
