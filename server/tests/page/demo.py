"""Plays a netsplit on the page of `dotted demo`, and watches it on the page of node a.

    python3 demo.py DEMO-URL CLIENT-PORT [folder for screenshots]
"""
import pathlib
import re
import shutil
import subprocess
import sys

from playwright.sync_api import expect, sync_playwright

address, port = sys.argv[1], int(sys.argv[2])
screenshots = pathlib.Path(sys.argv[3]) if len(sys.argv) > 3 else None
expect.set_options(timeout=30_000)


def assert_fits(page, name):
    """Checks that nothing is clipped, wide and narrow, and takes screenshots in both colour schemes."""
    for width, scheme in [(390, "dark"), (390, "light"), (1200, "dark"), (1200, "light")]:
        page.set_viewport_size({"width": width, "height": 900})
        page.emulate_media(color_scheme=scheme)
        clipped = page.evaluate("""[...document.querySelectorAll("html, section, .scrolls")]
            .filter((it) => it.scrollWidth > it.clientWidth + 1).map((it) => it.outerHTML.slice(0, 120))""")
        if screenshots:
            page.screenshot(path=screenshots / f"{name}-{width}-{scheme}.png", full_page=True)
        assert not clipped, (name, width, clipped)


with sync_playwright() as playwright:
    chromium = playwright.chromium.launch(executable_path=shutil.which("chromium"))
    demo, node = chromium.new_page(), chromium.new_page()
    errors = []
    for page in (demo, node):
        page.on("pageerror", lambda error: errors.append(str(error)))
    demo.goto(address)
    node.goto(f"http://127.0.0.1:{port + 1000}/")
    expect(node.locator("#keys")).to_have_text("No keys.")

    def column(name):
        return demo.locator(f'[data-node="{name}"]')

    def card(name, key):
        return column(name).locator(f'[data-key="{key}"]')

    def click(name, label, command):
        column(name).get_by_role("button", name=label).click()
        number = port + "abc".index(name)
        expect(demo.locator("#log li").first).to_have_text(re.compile(rf"redis-cli -p {number} {command} (OK|\d+|done)$"))

    click("a", "Cut off", "DOT.FAULT CUT a")
    expect(column("a")).to_contain_text("cut off")
    for name, commands in [("a", ["SET cart milk", "INCRBY hits 1", "SADD tags red"]),
                           ("b", ["SET cart bread", "INCRBY hits 5", "SADD tags green"])]:
        for command in commands:
            click(name, command, command)
    for name, value, other in [("a", "milk", "bread"), ("b", "bread", "milk"), ("c", "bread", "milk")]:
        expect(card(name, "cart")).to_contain_text(value)
        expect(card(name, "cart")).not_to_contain_text(other)
    column("a").get_by_role("button", name="SET lock").click()
    expect(demo.locator("#log li").first).to_contain_text("NOQUORUM")
    expect(demo.locator("#step")).to_contain_text("heal the netsplit")
    assert_fits(demo, "demo-split")

    expect(node.locator("#trouble")).to_contain_text("No contact with b, c. This side still takes writes")
    node.locator('[data-key="cart"]').click()
    expect(node.locator(".copy")).to_contain_text(["milk", "unreachable", "unreachable"])
    node.locator("summary").click()
    assert_fits(node, "node-split")

    demo.get_by_role("button", name="Heal the netsplit").click()
    for name in "abc":
        expect(card(name, "cart")).to_contain_text("string with 2 siblings")
        expect(card(name, "hits")).to_contain_text("counter 6 = +1 via a, +5 via")
        expect(card(name, "tags")).to_contain_text("set with 2 members")
        for key in ["cart", "hits", "tags"]:
            expect(card(name, key).locator(".chip")).to_have_text([re.compile(r"[abc]\.\d+:\d+")] * 2)
    expect(demo.locator("#step")).to_contain_text("Merged")
    expect(column("c").get_by_role("button", name='Keep "milk"')).to_be_visible()
    assert_fits(demo, "demo-merged")

    expect(node.locator("#keys .conflict")).to_have_text(["cart"])
    expect(node.locator(".sibling .chip")).to_have_count(2)
    expect(node.locator("#trouble")).to_have_text("Healthy.")
    assert_fits(node, "node-merged")
    node.set_viewport_size({"width": 390, "height": 900})
    tops = [node.locator(part).bounding_box()["y"] for part in ["#key", "#keys", "#ring"]]
    assert tops == sorted(tops), "on a phone the key comes first"

    click("c", 'Keep "milk"', "DOT.RESOLVE cart PICK 2")
    expect(card("a", "cart")).not_to_contain_text("bread")
    expect(node.locator(".sibling")).to_have_count(1)
    subprocess.run(["redis-cli", "-p", str(port + 1), "HSET", "<b>typed", "field", "<b>value"], check=True, capture_output=True)
    for name in "abc":
        expect(card(name, "<b>typed")).to_contain_text("<b>value")
    expect(node.locator("#keys")).to_contain_text("<b>typed")
    assert demo.locator("b").count() == 0, "a value became a part of the page"
    demo.get_by_role("button", name="Start over").click()
    expect(card("a", "hits")).to_contain_text("no such key")

    for headers in [{"origin": "http://example.org"}, {"host": "example.org"}, {"x-forwarded-for": "192.0.2.1"}]:
        assert demo.request.post(address + "nodes/a", data=[["PING"]], headers=headers).status == 403, headers
    assert node.request.get(f"http://127.0.0.1:{port + 1000}/nodes").status == 404
    assert not errors, errors
