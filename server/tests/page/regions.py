"""Cuts a zone of `dotted demo --regions` off with the page's switch, and reconnects it.

    python3 regions.py HTTP-PORT [screenshot]
"""
import re
import shutil
import sys

from playwright.sync_api import expect, sync_playwright

port = int(sys.argv[1])
expect.set_options(timeout=20_000)
with sync_playwright() as playwright:
    chromium = playwright.chromium.launch(executable_path=shutil.which("chromium"))
    page = chromium.new_page(viewport={"width": 1200, "height": 720})
    errors = []
    page.on("pageerror", lambda error: errors.append(str(error)))

    def command(node, *words):
        return page.request.post(f"http://127.0.0.1:{port + node}/command", data=list(words)).json()["reply"]

    page.goto(f"http://127.0.0.1:{port}/")
    expect(page.locator("#zones h3")).to_have_text(["america", "asia", "europe"])
    asia = page.locator("#zones li", has_text="asia")
    asia.get_by_role("switch").click()
    expect(asia).to_contain_text("0 of 1 reachable")
    assert [command(node, "INCR", "visits") for node in (0, 2)] == [1, 1]
    expect(asia.locator(".warn")).to_have_text(re.compile(r"lag \d+\.\d\d s, [1-9]\d* bytes"))
    if len(sys.argv) > 2:
        page.screenshot(path=sys.argv[2])
    asia.get_by_role("switch").click()
    expect(asia).to_contain_text("1 of 1 reachable")
    expect(asia).to_contain_text("lag 0.00 s, 0 bytes")
    assert command(2, "GET", "visits") == "2"
    assert not errors, errors
