"""The node's page in headless Chromium: what it shows, and that siblings can be decided between by a click.

    python3 look.py http://127.0.0.1:8001/ [folder for screenshots]

Needs playwright and chromium (or google-chrome); without them it ends with status 77.
"""
import pathlib
import shutil
import sys

try:
    from playwright.sync_api import expect, sync_playwright
except ImportError:
    sys.exit(77)

browser = next(filter(None, map(shutil.which, ["chromium", "chromium-browser", "google-chrome"])), None)
if browser is None:
    sys.exit(77)
expect.set_options(timeout=30_000)
address = sys.argv[1]
screenshots = pathlib.Path(sys.argv[2]) if len(sys.argv) > 2 else None


def keep(page, name):
    if screenshots:
        page.screenshot(path=screenshots / f"{name}.png", full_page=True)


with sync_playwright() as playwright:
    chromium = playwright.chromium.launch(executable_path=browser, args=["--no-sandbox"])
    page = chromium.new_page(viewport={"width": 1200, "height": 900})
    said = []
    page.on("console", lambda message: said.append(message.text))
    page.on("pageerror", lambda error: said.append(str(error)))

    page.goto(address + "#cart")
    expect(page.locator("#node")).to_have_text("node solo")
    expect(page.locator("#members tr")).to_have_count(1)
    expect(page.locator("#members")).to_contain_text("1024")
    expect(page.locator("#ring path").first).to_be_visible()
    expect(page.locator("#key")).to_contain_text("2 siblings")
    expect(page.locator("#key")).to_contain_text("preference list solo")
    assert page.locator("#key b").count() == 0, "a value became a part of the page"
    expect(page.locator("#keys .conflict")).to_have_text(["bills", "binary", "cart", "profile"])
    keep(page, "siblings")

    page.locator(".sibling", has_text="milk").get_by_role("button", name="keep this one").click()
    expect(page.locator(".sibling")).to_have_count(1)
    expect(page.locator(".sibling")).to_contain_text("milk")
    page.get_by_label("value").fill("milk and eggs")
    page.get_by_role("button", name="write").click()
    expect(page.locator(".sibling")).to_contain_text("milk and eggs")

    page.locator("#keys button", has_text="profile").click()
    expect(page.locator("#key")).to_contain_text("Jack")
    expect(page.locator("#key")).to_contain_text("city has 2 siblings")
    keep(page, "fields")
    page.locator(".sibling", has_text="Bergen").get_by_role("button", name="keep this one").click()
    expect(page.locator(".sibling")).to_have_count(0)
    page.locator("#keys button", has_text="binary").click()
    page.locator(".sibling", has_text="tea").get_by_role("button", name="keep this one").click()
    expect(page.locator(".sibling")).to_have_count(0)
    page.locator("#keys button", has_text="bills").click()
    expect(page.locator("#key")).to_contain_text("$ has an element that was removed while it was edited")
    assert page.locator("#key b").count() == 0, "a value became a part of the page"
    page.locator("summary").click()
    owners = page.locator("#key .scrolls", has=page.locator("[data-label=cells]"))
    assert owners.evaluate("it => it.scrollWidth <= it.clientWidth"), "the table of owners is clipped"
    keep(page, "conflict")
    page.locator(".sibling", has_text="gas").get_by_role("button", name="restore").click()
    expect(page.locator(".sibling")).to_have_count(0)
    page.locator("#keys button", has_text="brief").click()
    expect(page.locator("#key")).to_contain_text("expires in")
    page.get_by_role("button", name="delete").click()
    page.get_by_role("button", name="delete permanently").click()
    expect(page.locator("#key")).to_contain_text("This key does not exist")
    page.locator("#keys button", has_text="visits").click()
    expect(page.locator("#key tr")).to_contain_text(["-0"])
    expect(page.locator("#key")).to_contain_text("signed-in")
    for cell in [["zset", "ann", "1", "2"], ["zset", "bob", "4", "3"], ["set", "<b>member"]]:
        assert page.request.post(address + "command", data=["DOT.IMPORT", "mixed", *cell]).ok
    page.goto(address + "#mixed")
    expect(page.locator("#key")).to_contain_text("several types")
    assert page.locator("#key b").count() == 0, "a value became a part of the page"
    keep(page, "types")
    page.locator(".sibling", has_text="zset").get_by_role("button").click()
    page.get_by_role("button", name="the greatest").click()
    expect(page.locator(".sibling")).to_have_count(0)
    expect(page.locator("#key tr")).to_contain_text(["ann2", "bob4"])
    expect(page.locator("#keys .conflict")).to_have_count(0)
    page.get_by_label("only with conflicts").check()
    expect(page.locator("#keys")).to_contain_text("No keys.")

    page.request.post(address + "command", data=["DOT.BUCKET", "SET", "live:", "FEED", "1h"])
    expect(page.locator("#changes")).to_contain_text("No changes")
    for command, state in [(["SET", "live:<b>1", "v"], "changed"), (["DEL", "live:<b>1"], "deleted")]:
        page.request.post(address + "command", data=command)
        expect(page.locator("#changes li").first).to_contain_text(f"live:<b>1 {state}")

    phone = chromium.new_page(viewport={"width": 390, "height": 844}, color_scheme="dark")
    phone.goto(address + "#profile")
    expect(phone.locator("#key")).to_contain_text("Jack")
    assert phone.evaluate("document.documentElement.scrollWidth") <= 390, "it is wider than a phone"
    keep(phone, "phone")
    assert not said, said
